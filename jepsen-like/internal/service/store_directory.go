package service

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// disturbMounts calls disturb() to cut every replica off from the directory, and then moves the victim's keys. A
// graceful shutdown would need the directory, so it kills the victim.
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
		isWrite := r.Value != noValue
		return isWrite && r.Call > disturbedAt && r.Outcome == history.OK
	})
}
