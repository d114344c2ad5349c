package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file has the faults from which a service must recover while they last. Each cuts the victim from one
// dependency. The harness acts as a load balancer: in each round, it checks /readyz, and writes to every key under load
// through every replica that is ready.

const (
	// minContainTime is how soon every key must be served again. A service with a long TTL gets three TTLs.
	minContainTime = 15 * time.Second
	// confirmTime is how long the fault goes on after that, so that a relapse shows.
	confirmTime = 5 * time.Second
	// roundInterval is the time between rounds, and the timeout of /readyz.
	roundInterval = time.Second
	// roundTimeout is how long a write may take, and still count as served.
	roundTimeout = 5 * time.Second
)

// loseCluster partitions the victim from the cluster.
func (s *Service) loseCluster(ctx context.Context, victim *replica) {
	heal := s.Cluster.Partition(victim.route)
	s.observeContainment(ctx, victim, "the cluster")
	heal()
	s.awaitAllReady(ctx)
}

// loseStore makes the victim's requests to S3 hang, or its mount fail.
func (s *Service) loseStore(ctx context.Context, victim *replica, timeline *faultTimeline) error {
	defer s.awaitRecovery(ctx, victim) // or another replica's hang would seem to have followed the tenants
	defer s.awaitAllReady(ctx)
	if s.DataStore != Directory {
		victim.s3.Inject(faultystore.Hold)
		s.observeContainment(ctx, victim, "the store")
		s.healS3(timeline)
		return nil
	}

	if err := victim.mount.Break(); err != nil {
		return err
	}
	contained := s.observeContainment(ctx, victim, "the store")
	ownerOf := s.surveyLeases(ctx)
	if contained && slices.ContainsFunc(s.keys, func(k *key) bool { return ownerOf[*k.lease.Load()] == victim }) {
		s.recordNoEffect(victim.name + " served its keys without {dir}")
	}
	return victim.mount.Attach()
}

// losePeer drops the traffic between the victim and one other replica. Both still reach the third.
func (s *Service) losePeer(ctx context.Context, victim *replica) {
	peer := s.replicas[(slices.Index(s.replicas, victim)+1)%len(s.replicas)]
	healIncoming := victim.peerProxy.Silence(func() map[int]bool { return peer.portsTo(victim) })
	healOutgoing := peer.peerProxy.Silence(func() map[int]bool { return victim.portsTo(peer) })
	s.observeContainment(ctx, victim, peer.name)
	incoming := healIncoming()
	outgoing := healOutgoing()
	if incoming+outgoing == 0 {
		victim.record(history.NoEffect, "lose-peer had no effect: it needs Linux, and replicas that connect to {advertise}")
	}
	s.awaitAllReady(ctx)
}

// round is the result of writing to every key through every ready replica.
type round struct {
	ended time.Duration // since the fault began
	err   error
}

// observeContainment records and reports whether the service recovers in time, while the victim lacks a dependency.
func (s *Service) observeContainment(ctx context.Context, victim *replica, dependency string) bool {
	limit := max(minContainTime, 3*s.leaseTTL).Round(time.Second)
	began := s.Now()
	rounds := make([]round, (limit+confirmTime)/roundInterval)
	var running sync.WaitGroup
	for i := range rounds {
		ready := s.followReadiness(ctx)
		running.Go(func() {
			rounds[i].err = s.writeThrough(ctx, ready)
			rounds[i].ended = s.Now() - began
		})
		wakeup.Sleep(ctx, began+time.Duration(i+1)*roundInterval-s.Now())
	}
	running.Wait()
	if ctx.Err() != nil {
		return false
	}

	fault := victim.name + " without " + dependency
	took, err := recoveryTime(rounds, limit)
	if err != nil {
		victim.record(history.NotContained, fmt.Sprintf("%s: %v", fault, err))
		return false
	}
	victim.record(history.Contained, fmt.Sprintf("%s: %.1f s", fault, took.Seconds()))
	return true
}

// recoveryTime returns the end of the first round from which on all have succeeded, or an error if that exceeds limit.
// Earlier successes prove nothing, because a replica serves for a while after it has lost the cluster.
func recoveryTime(rounds []round, limit time.Duration) (time.Duration, error) {
	first, cause := 0, errors.New("the writes were slow")
	for i, r := range rounds {
		if r.err != nil {
			first, cause = i+1, r.err
		}
	}
	switch {
	case first == len(rounds):
		return 0, fmt.Errorf("the service did not recover within %v: %w", limit, cause)
	case rounds[first].ended > limit:
		return 0, fmt.Errorf("the service took %.1f s to recover, and the limit is %v: %w",
			rounds[first].ended.Seconds(), limit, cause)
	}
	return rounds[first].ended, nil
}

// writeThrough writes to every key under load through each of replicas, and returns the first failure.
func (s *Service) writeThrough(ctx context.Context, replicas []*replica) error {
	if len(replicas) == 0 {
		return errors.New("no replica was ready")
	}
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	return inParallel(ctx, replicas, func(r *replica, ctx context.Context) error {
		return inParallel(ctx, s.keys, func(k *key, ctx context.Context) error {
			if write := s.append(ctx, r, k); write.Outcome != history.OK {
				return fmt.Errorf("%s was ready, but did not serve %s: %s", r.name, k.name, write.Error)
			}
			return nil
		})
	})
}

// followReadiness returns the replicas that are ready, and directs the load only to them.
func (s *Service) followReadiness(ctx context.Context) []*replica {
	var checks sync.WaitGroup
	for _, r := range s.replicas {
		checks.Go(func() { r.inRotation.Store(s.isReady(ctx, r)) })
	}
	checks.Wait()
	return slices.DeleteFunc(slices.Clone(s.replicas), func(r *replica) bool { return !r.inRotation.Load() })
}

func (s *Service) isReady(ctx context.Context, r *replica) bool {
	ctx, cancel := context.WithTimeout(ctx, roundInterval)
	defer cancel()
	status, _, err := s.exchange(ctx, r.metrics, "GET /readyz", history.Request{})
	return err == nil && status == http.StatusOK
}

// awaitRecovery waits while r reports that it is recovering.
func (s *Service) awaitRecovery(ctx context.Context, r *replica) {
	for ; ctx.Err() == nil; wakeup.Sleep(ctx, roundInterval) {
		_, body, _ := s.exchange(ctx, r.metrics, "GET /readyz", history.Request{})
		if !bytes.HasPrefix(body, []byte("recovering")) {
			return
		}
	}
}

// awaitAllReady gives the replicas as long to return after a fault as they have to start, and records any that does not.
func (s *Service) awaitAllReady(ctx context.Context) {
	for deadline := s.Now() + startTimeout; ctx.Err() == nil && s.Now() < deadline; wakeup.Sleep(ctx, thinkTime) {
		ready := s.followReadiness(ctx)
		if len(ready) == len(s.replicas) {
			return
		}
	}
	for _, r := range s.replicas {
		wasReady := r.inRotation.Swap(true)
		if !wasReady && ctx.Err() == nil {
			r.record(history.NotContained,
				fmt.Sprintf("%s still failed /readyz on {metrics}, %v after the fault had ended", r.name, startTimeout))
		}
	}
}
