package service

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
)

// This file has the faults of an S3 store. Each replica reaches S3 through its own proxy, r.s3, which injects them.
// The victim is the replica that a fault is aimed at. s.burst sends it many writes, and returns while most of them are
// still in flight.

// slowStore delays all requests to S3, and kills the victim while its uploads are in flight. The delay
// continues while other replicas take over the victim's keys and download the data.
func (s *Service) slowStore(ctx context.Context, victim *replica, keys []*key, timeline *faultTimeline) error {
	s.injectS3(faultystore.Delay)
	wakeup.Sleep(ctx, outageTime)
	s.burst(ctx, victim, keys)
	err := victim.kill(ctx)
	wakeup.Sleep(ctx, s.leaseTTL+outageTime)
	s.healS3(timeline)
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// failS3 fails a third of the requests to S3, and meanwhile stops the victim.
func (s *Service) failS3(ctx context.Context, victim *replica, timeline *faultTimeline) error {
	failures := []faultystore.Fault{
		faultystore.Reject,
		faultystore.FailAfterApply,
		faultystore.CutAfterApply,
		faultystore.ApplyAfterFail,
	}
	successes := slices.Repeat([]faultystore.Fault{faultystore.None}, 2*len(failures))
	s.injectS3(slices.Concat(failures, successes)...)
	s.burst(ctx, victim, s.keys)
	wakeup.Sleep(ctx, outageTime)
	err := victim.stop(ctx)
	wakeup.Sleep(ctx, outageTime)
	s.healS3(timeline)
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// lateUploads tests that a former owner's uploads cannot overwrite its successors' data:
//
//  1. Hold the victim's uploads back.
//  2. Partition the victim from the cluster, until other replicas have taken over its keys and written to them.
//  3. Stop those successors, which could otherwise hide any damage by saving their own copies again.
//  4. Deliver the victim's uploads, and heal the partition.
//  5. Start the successors, which must load whatever the store has now.
func (s *Service) lateUploads(ctx context.Context, victim *replica, keys []*key, timeline *faultTimeline) error {
	s.holdUploads(ctx, victim, keys)
	heal := s.Cluster.Partition(victim.route)
	wakeup.Sleep(ctx, s.leaseTTL) // its leases expire
	err := s.readAfterTakeover(ctx, victim, keys)

	timeline.beginAftermath("resume-owner") // the history records the remaining steps under this name
	successors, stopErr := s.stopSuccessors(ctx, victim)
	s.healS3(timeline)
	heal()
	startErr := inParallel(ctx, successors, (*replica).start)
	return errors.Join(err, stopErr, startErr)
}

// holdUploads leaves the victim with uploads that have not reached S3.
func (s *Service) holdUploads(ctx context.Context, victim *replica, keys []*key) {
	victim.s3.Inject(faultystore.HoldWrite)
	s.burst(ctx, victim, keys)
	ctx, cancel := context.WithTimeout(ctx, s.Patience)
	defer cancel()
	for victim.s3.Affected() == 0 && ctx.Err() == nil {
		wakeup.Sleep(ctx, thinkTime)
	}
}

// injectS3 makes each request to S3 suffer a random one of faults, until healS3.
func (s *Service) injectS3(faults ...faultystore.Fault) {
	for _, r := range s.replicas {
		r.s3.Inject(faults...)
	}
}

// healS3 delivers the requests that are waiting, and notes how many the fault has affected.
func (s *Service) healS3(timeline *faultTimeline) {
	affected := 0
	for _, r := range s.replicas {
		affected += r.s3.Affected()
		r.s3.Heal()
	}
	timeline.setDetail(fmt.Sprintf("%d requests to the store affected", affected))
	if affected == 0 {
		s.recordNoEffect("no request to $AWS_ENDPOINT_URL met it")
	}
}
