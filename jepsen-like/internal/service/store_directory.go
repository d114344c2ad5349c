package service

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// disturbMounts tests a change of owner while the service cannot reach its data. It is for a service that keeps the
// data in a shared directory, which each replica reaches through its own simulated mount.
//
//  1. disturb() breaks or unmounts the mount of every replica.
//  2. One replica, the victim, is killed, so that its keys move. A graceful shutdown would need the directory.
//  3. After the victim's leases have expired, the mounts are repaired, and the victim is restarted.
func (s *Service) disturbMounts(
	ctx context.Context,
	victim *replica,
	disturb func(faultystore.Mount) error,
) (err error) {
	for _, r := range s.replicas {
		err = errors.Join(err, disturb(r.mount))
	}

	// Writes should fail now. If one succeeds, the service may keep its data elsewhere, and then this fault
	// tests nothing.
	disturbedAt := s.Now()
	s.burst(ctx, victim, s.keys) // sends several writes for each key
	if s.acknowledgedSince(disturbedAt) {
		s.recordNoEffect("the service acknowledged writes without {dir}") // makes the run inconclusive
	}

	err = errors.Join(err, victim.kill(ctx))
	wakeup.Sleep(ctx, s.leaseTTL+outageTime) // the new owners get outageTime for a few retries

	for _, r := range s.replicas {
		err = errors.Join(err, r.mount.Attach())
	}
	startErr := victim.start(ctx)
	return errors.Join(err, startErr)
}

// acknowledgedSince reports whether a write that was sent after disturbedAt has succeeded.
func (s *Service) acknowledgedSince(disturbedAt time.Duration) bool {
	return slices.ContainsFunc(s.Recorder.Run().Requests, func(r history.Request) bool {
		isWrite := r.Value != noValue
		return isWrite && r.Call > disturbedAt && r.Outcome == history.OK
	})
}
