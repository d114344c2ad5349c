package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// One address or path can lead two proxies to different stores: to a copy, or to a region that lags. So a proxy serves
// only after a running one has seen its probe, or if none is running.
//
// The witness's lease tells which is the case. One of the proxies that answer probes holds it, and the others wait for
// it, so it is free only if there is none. A proxy without a proof never joins that queue, and answers no probe. One whose
// store is down remains a witness, or a proxy with a copy would take its place during the outage.

const (
	// witnessPollInterval is how often a proxy without a proof checks whether the others have left.
	witnessPollInterval = 250 * time.Millisecond
	// witnessReleaseTimeout keeps an outage of the cluster from delaying a shutdown. The lease then expires.
	witnessReleaseTimeout = time.Second
)

func (s *Store) witnessKey() string { return s.service + "/sqlite/witness" }

// RunWitness proves that this proxy has the store of those that are running, calls proved, and then answers the probes
// of others until ctx ends. If it has lost the lease, it repeats all that. ttl is how long a proxy that has died
// delays the start of the next.
//
// It returns [ErrWrongStore] if a proof fails, and nil when ctx ends.
func (m *Manager) RunWitness(ctx context.Context, ttl time.Duration, proved func()) error {
	s := m.config.Store
	h, err := holder.New(s.bound.cluster, holder.Config{TTL: ttl, Clock: s.bound.clock, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer h.Close()
	for {
		held, err := m.awaitProof(ctx, h)
		if errors.Is(err, errOtherServer) {
			return bindingError(fmt.Sprintf("cannot use the store %s: a running replica does not see what this one stores "+
				"there, so one of them has a copy, or the store is not consistent between their hosts. "+
				"Give all replicas the same volume, or a bucket that is strongly consistent", s.location()))
		}
		if err != nil {
			return nil
		}
		proved()
		s.serveAsWitness(ctx, h, held)
	}
}

// awaitProof returns the witness's lease if that was free, and nil if a proxy has seen the probes. The error is
// errOtherServer, or that of ctx.
func (m *Manager) awaitProof(ctx context.Context, h *holder.Holder) (*holder.Lease, error) {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	verdict := make(chan error, 1)
	beginProbing := sync.OnceFunc(func() { probing.Go(func() { verdict <- m.probeUntilVerdict(ctx) }) })
	for warned := false; ; {
		held, err := h.Acquire(ctx, m.config.Store.witnessKey())
		if err == nil {
			return held, nil
		}
		if lease.CodeOf(err) == lease.CodeExhausted && !warned {
			warned = true
			m.config.Log.Warn("waiting for room in the cluster for the check of the store; raise this limit", "error", err)
		}
		wait := witnessPollInterval
		if other, ok := errors.AsType[*lease.HeldError](err); ok {
			wait = min(wait, other.Remaining)
		}
		beginProbing()
		select {
		case err := <-verdict:
			return nil, err
		case <-time.After(wait):
		}
	}
}

// probeUntilVerdict returns nil, errOtherServer or the error of ctx.
func (m *Manager) probeUntilVerdict(ctx context.Context) error {
	s := m.config.Store
	for timeout := joinTimeout; ctx.Err() == nil; timeout = min(2*timeout, answerTimeout) {
		err := s.probe(m.withRetryLimit(ctx), s.proxiesIn(s.bound.cluster, s.bound.clock, timeout))
		switch {
		case isVerdict(err):
			return err
		case ctx.Err() != nil:
		default:
			m.config.Log.Warn("waiting for proof that the running replicas have the same store; "+
				"if they have lost their access to it for good, stop them", "error", err)
			wakeup.Sleep(ctx, time.Second)
		}
	}
	return ctx.Err()
}

// serveAsWitness answers probes, and holds the witness's lease or waits for it. It returns when it has lost that, so
// that another proxy may have started without a proof. held is nil unless this proxy has the lease already.
func (s *Store) serveAsWitness(ctx context.Context, h *holder.Holder, held *holder.Lease) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks.Go(func() { s.answerProbes(ctx) })

	for held == nil {
		held, _ = h.Await(ctx, s.witnessKey())
		if held == nil && !wakeup.Sleep(ctx, bindingInterval) {
			return
		}
	}
	for held.AwaitHeld(ctx) == nil && wakeup.Await(ctx, held.Context().Done()) {
	}
	releasing, stopReleasing := context.WithTimeout(context.WithoutCancel(ctx), witnessReleaseTimeout)
	defer stopReleasing()
	_ = held.Release(releasing)
}
