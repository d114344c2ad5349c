package service

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file has the faults of the store in which the service keeps its data. Each replica reaches the store
// through something that the harness can break: its own proxy to S3 (r.s3), or its own symbolic link to a
// shared directory (r.mount). {dir} is the placeholder for that directory in the replica's command.
//
// Each fault disturbs the store, and meanwhile forces the keys of one replica, the victim, to move. burst() sends extra
// writes for the fault to interrupt. Sleeping for s.leaseTTL lets the victim's leases expire.

// outageTime is how long a fault of the store lasts before keys move, and again afterwards. It gives the
// service time for a few retries.
const outageTime = 2 * time.Second

// DataStore is where a service stores its data: [Directory], the URL of an S3 server, or "" if the
// harness must leave it alone.
type DataStore string

// Directory means that the data is in {dir}.
const Directory DataStore = "dir"

// Validate returns an error that names the flag.
func (d DataStore) Validate() error {
	if d != "" && d != Directory && d.endpoint() == nil {
		return fmt.Errorf("--store is %q: it must be dir, or an S3 server as in http://127.0.0.1:8333", d)
	}
	return nil
}

// endpoint returns nil unless d is an S3 server.
func (d DataStore) endpoint() *url.URL {
	u, err := url.Parse(string(d))
	if err != nil || u.Scheme != "http" || u.Host == "" {
		return nil
	}
	return u
}

// Allows reports whether a fault is possible with this store.
func (d DataStore) Allows(kind nemesis.Kind) bool {
	switch kind {
	case nemesis.StoreFailing, nemesis.StoreLatePaused:
		return d != ""
	case nemesis.StoreSlow, nemesis.StoreLate:
		return d.endpoint() != nil
	case nemesis.StoreUnmounted:
		return d == Directory
	default:
		return true
	}
}

// connectStore gives the replica its own path to the store, and returns its {dir}.
func (r *replica) connectStore(seed uint64) (string, error) {
	shared := filepath.Join(r.Dir, "resource")
	if r.DataStore == Directory {
		r.mount = faultystore.Mount{Path: filepath.Join(r.Dir, "holders", r.name+".store"), Shared: shared}
		return r.mount.Path, r.mount.Attach()
	}
	if endpoint := r.DataStore.endpoint(); endpoint != nil {
		r.s3 = faultystore.NewProxy(endpoint, seed)
		r.env = append(r.env, "AWS_ENDPOINT_URL="+r.s3.URL())
	}
	return shared, nil
}

// slowStore delays all requests to S3, and kills the victim while its uploads are in flight. The delay
// continues while its successors download the data.
func (s *Service) slowStore(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.injectS3(faultystore.Delay)
	sleep(ctx, outageTime)
	s.burst(ctx, victim, keys)
	err := victim.kill(ctx)
	sleep(ctx, s.leaseTTL+outageTime)
	s.healS3(fault)
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// failStore moves the victim's keys while the store fails: S3 for a third of the requests, and a
// directory for all.
func (s *Service) failStore(ctx context.Context, victim *replica, fault *history.Fault) error {
	if s.DataStore == Directory {
		return s.disturbMounts(ctx, victim, faultystore.Mount.Break)
	}
	failures := []faultystore.Fault{
		faultystore.Reject,
		faultystore.FailAfterApply,
		faultystore.CutAfterApply,
		faultystore.ApplyAfterFail,
	}
	successes := slices.Repeat([]faultystore.Fault{faultystore.None}, 2*len(failures))
	s.injectS3(slices.Concat(failures, successes)...)
	s.burst(ctx, victim, s.keys)
	sleep(ctx, outageTime)
	err := victim.stop(ctx)
	sleep(ctx, outageTime)
	s.healS3(fault)
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// disturbMounts calls disturb() to cut every replica off from the directory, and then moves the victim's keys. A
// graceful shutdown would need the directory, so it kills the victim.
func (s *Service) disturbMounts(ctx context.Context, victim *replica, disturb func(faultystore.Mount) error) (err error) {
	for _, r := range s.replicas {
		err = errors.Join(err, disturb(r.mount))
	}

	// Writes should fail now. If one succeeds, the service may keep its data elsewhere, and then this fault
	// tests nothing.
	disturbedAt := s.Now()
	s.burst(ctx, victim, s.keys)
	if s.acknowledgedSince(disturbedAt) {
		s.recordNoEffect("the service acknowledged writes without {dir}")
	}
	err = errors.Join(err, victim.kill(ctx))
	sleep(ctx, s.leaseTTL+outageTime)
	for _, r := range s.replicas {
		err = errors.Join(err, r.mount.Attach())
	}
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// acknowledgedSince reports whether a write that was sent after disturbedAt has succeeded.
func (s *Service) acknowledgedSince(disturbedAt time.Duration) bool {
	return slices.ContainsFunc(s.Recorder.Run().Requests, func(r history.Request) bool {
		return r.Value != noValue && r.Call > disturbedAt && r.Outcome == history.OK
	})
}

// lateUploads tests that a former owner's uploads cannot overwrite its successor's data. It holds the victim's
// uploads back, partitions the victim from the cluster until a takeover, and then delivers them.
//
// resumeAlone restarts the other replicas around the delivery, so that they must load whatever the store has
// afterwards.
func (s *Service) lateUploads(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.holdUploads(ctx, victim, keys)
	heal := s.Cluster.Partition(victim.route)
	sleep(ctx, s.leaseTTL)
	err := s.readAfterTakeover(ctx, victim, keys)
	resumeErr := s.resumeAlone(ctx, victim, fault, func() {
		s.healS3(fault)
		heal()
	})
	return errors.Join(err, resumeErr)
}

// lateUploadsWhilePaused is like lateUploads, but pauses the victim. So the victim cannot cancel its uploads
// when its leases expire, and resumes to find that they have succeeded.
//
// The harness cannot hold back a write to a directory. There, it relies on the pause to interrupt one.
func (s *Service) lateUploadsWhilePaused(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	if s.DataStore == Directory {
		s.burst(ctx, victim, keys)
	} else {
		s.holdUploads(ctx, victim, keys)
	}
	signal(victim.allProcesses, suspend)
	sleep(ctx, s.leaseTTL)
	err := s.readAfterTakeover(ctx, victim, keys)
	resumeErr := s.resumeAlone(ctx, victim, fault, func() {
		if s.DataStore != Directory {
			s.healS3(fault)
		}
		signal(victim.allProcesses, resume)
	})
	return errors.Join(err, resumeErr)
}

// holdUploads leaves the victim with uploads that have not reached S3.
func (s *Service) holdUploads(ctx context.Context, victim *replica, keys []*key) {
	victim.s3.Inject(faultystore.HoldWrite)
	s.burst(ctx, victim, keys)
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	for victim.s3.Affected() == 0 && ctx.Err() == nil {
		sleep(ctx, thinkTime)
	}
}

// injectS3 makes each request to S3 suffer a random one of faults, until healS3.
func (s *Service) injectS3(faults ...faultystore.Fault) {
	for _, r := range s.replicas {
		r.s3.Inject(faults...)
	}
}

// healS3 delivers the requests that are waiting, and notes how many the fault has affected.
func (s *Service) healS3(fault *history.Fault) {
	affected := 0
	for _, r := range s.replicas {
		affected += r.s3.Affected()
		r.s3.Heal()
	}
	fault.Detail = fmt.Sprintf("%d requests to the store affected", affected)
	if affected == 0 {
		s.recordNoEffect("no request to $AWS_ENDPOINT_URL met it")
	}
}

// recordNoEffect makes the run inconclusive.
func (s *Service) recordNoEffect(reason string) {
	detail := "a fault of the store had no effect: " + reason + "; check --store"
	s.Recorder.AddEvent(history.NodeEvent{Node: "workload", What: history.NoEffect, At: s.Now(), Detail: detail})
}
