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

// outageTime is how long a fault of the store lasts before keys move, and again afterwards. It
// allows for a few retries.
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

// slowStore kills the victim while its uploads are in flight. Its successors restore slowly too.
func (s *Service) slowStore(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.injectS3(faultystore.Delay)
	sleep(ctx, outageTime)
	s.burst(ctx, victim, keys)
	err := victim.kill(ctx)
	sleep(ctx, s.remaining+outageTime)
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

// disturbMounts moves the victim's keys while no replica reaches the directory. It kills the victim,
// which could not complete a shutdown.
func (s *Service) disturbMounts(ctx context.Context, victim *replica, disturb func(faultystore.Mount) error) (err error) {
	for _, r := range s.replicas {
		err = errors.Join(err, disturb(r.mount))
	}
	// Only the responses can show that the service depends on the directory.
	from := s.Now()
	s.burst(ctx, victim, s.keys)
	if s.acknowledgedSince(from) {
		s.recordNoEffect("the service acknowledged writes without {dir}")
	}
	err = errors.Join(err, victim.kill(ctx))
	sleep(ctx, s.remaining+outageTime)
	for _, r := range s.replicas {
		err = errors.Join(err, r.mount.Attach())
	}
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// acknowledgedSince reports whether a write that was sent after from has succeeded.
func (s *Service) acknowledgedSince(from time.Duration) bool {
	return slices.ContainsFunc(s.Recorder.Run().Requests, func(r history.Request) bool {
		return r.Value != 0 && r.Call > from && r.Outcome == history.OK
	})
}

// lateUploads delivers the victim's uploads when its keys have new owners. The victim keeps running,
// so it knows by then that its leases have expired.
func (s *Service) lateUploads(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.holdUploads(ctx, victim, keys)
	heal := s.Cluster.Partition(victim.route)
	sleep(ctx, s.remaining)
	err := s.readAfterTakeover(ctx, victim, keys)
	resumeErr := s.resumeAlone(ctx, victim, fault, func() {
		s.healS3(fault)
		heal()
	})
	return errors.Join(err, resumeErr)
}

// lateUploadsWhilePaused is like lateUploads, but the victim cannot cancel its uploads: it resumes to
// find that they have succeeded. Nothing can hold a write to a directory, so there it relies on
// the pause to interrupt one.
func (s *Service) lateUploadsWhilePaused(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	if s.DataStore == Directory {
		s.burst(ctx, victim, keys)
	} else {
		s.holdUploads(ctx, victim, keys)
	}
	signal(victim.tree, suspend)
	sleep(ctx, s.remaining)
	err := s.readAfterTakeover(ctx, victim, keys)
	resumeErr := s.resumeAlone(ctx, victim, fault, func() {
		if s.DataStore != Directory {
			s.healS3(fault)
		}
		signal(victim.tree, resume)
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
