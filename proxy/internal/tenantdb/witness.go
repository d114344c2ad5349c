package tenantdb

import (
	"context"
	"crypto/rand"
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
//
// A partition or a quota can still empty the queue. So whoever finds the lease free begins a "group", whose random name
// it and its successors put in the lease. A proof holds only within one group.

const (
	// witnessPollInterval is how often a proxy without a proof checks whether the others have left.
	witnessPollInterval = 250 * time.Millisecond
	// witnessReleaseTimeout keeps an outage of the cluster from delaying a shutdown. The lease then expires.
	witnessReleaseTimeout = time.Second

	groupAttribute = "group"
	noRoomForCheck = "waiting for room in the cluster for the check of the store; raise this limit"
)

func (s *Store) witnessKey() string { return s.service + "/sqlite/witness" }

// RunWitness proves that this proxy has the store of those that are running, calls proved, and then answers the probes
// of others until ctx ends. If it has lost the lease or its group, it repeats all that. ttl is how long a proxy that has died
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
		group, held, err := m.awaitProof(ctx, h)
		if errors.Is(err, errOtherServer) {
			return bindingError(fmt.Sprintf("cannot use the store %s: a running replica does not see what this one stores "+
				"there, so one of them has a copy, or the store is not consistent between their hosts. "+
				"Give all replicas the same volume, or a bucket that is strongly consistent", s.location()))
		}
		if err != nil {
			return nil
		}
		proved()
		m.serveAsWitness(ctx, h, group, held)
	}
}

func inGroup(group string) holder.AcquireOption {
	return holder.WithAttributes(map[string]string{groupAttribute: group})
}

// awaitProof returns a new group and the witness's lease if that was free, or else the group that has seen the probes. The
// error is errOtherServer, or that of ctx.
func (m *Manager) awaitProof(ctx context.Context, h *holder.Holder) (string, *holder.Lease, error) {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	own, joined, verdict := rand.Text(), "", make(chan error, 1)
	beginProbing := sync.OnceFunc(func() {
		probing.Go(func() {
			group, err := m.probeUntilVerdict(ctx)
			joined = group
			verdict <- err
		})
	})
	for warned := false; ; {
		held, err := h.Acquire(ctx, m.config.Store.witnessKey(), inGroup(own))
		if err == nil {
			return own, held, nil
		}
		if lease.CodeOf(err) == lease.CodeExhausted && !warned {
			warned = true
			m.config.Log.Warn(noRoomForCheck, "error", err)
		}
		wait := witnessPollInterval
		if other, ok := errors.AsType[*lease.HeldError](err); ok {
			wait = min(wait, other.Remaining)
		}
		beginProbing()
		select {
		case err := <-verdict:
			return joined, nil, err
		case <-time.After(wait):
		}
	}
}

// probeUntilVerdict returns the group that has answered. The error is errOtherServer, or that of ctx.
func (m *Manager) probeUntilVerdict(ctx context.Context) (string, error) {
	s := m.config.Store
	for timeout := joinTimeout; ctx.Err() == nil; timeout = min(2*timeout, answerTimeout) {
		group, err := m.currentGroup(ctx)
		if err == nil {
			err = s.probe(m.withRetryLimit(ctx), s.proxiesIn(s.bound.cluster, s.bound.clock, group, timeout))
		}
		switch {
		case isVerdict(err):
			return group, err
		case ctx.Err() != nil:
		default:
			m.config.Log.Warn("waiting for proof that the running replicas have the same store; "+
				"if they have lost their access to it for good, stop them", "error", err)
			wakeup.Sleep(ctx, time.Second)
		}
	}
	return "", ctx.Err()
}

// currentGroup returns that of the witness's latest lease.
func (m *Manager) currentGroup(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, m.config.Timeout)
	defer cancel()
	current, err := m.cluster().Get(ctx, lease.GetRequest{Key: m.config.Store.witnessKey()})
	return current.Record.Attributes[groupAttribute], err
}

// awaitSuccession waits for the witness's lease. It returns nil if another group has that, or ctx has ended.
func (m *Manager) awaitSuccession(ctx context.Context, h *holder.Holder, group string) (held *holder.Lease) {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	checking.Go(func() {
		for wakeup.Sleep(ctx, bindingInterval) {
			if current, err := m.currentGroup(ctx); err == nil && current != group {
				cancel()
			}
		}
	})
	for {
		held, _ = h.Await(ctx, m.config.Store.witnessKey(), inGroup(group))
		if held != nil || !wakeup.Sleep(ctx, bindingInterval) {
			return held
		}
	}
}

// serveAsWitness answers probes, and holds the witness's lease or waits for it. It returns when another proxy may have
// started without a proof. held is nil unless this proxy has the lease already.
func (m *Manager) serveAsWitness(ctx context.Context, h *holder.Holder, group string, held *holder.Lease) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks.Go(func() { m.config.Store.answerProbes(ctx, group, m.config.Log) })

	if held == nil {
		held = m.awaitSuccession(ctx, h, group)
	}
	if held == nil {
		return
	}
	for held.AwaitHeld(ctx) == nil && wakeup.Await(ctx, held.Context().Done()) {
	}
	releasing, stopReleasing := context.WithTimeout(context.WithoutCancel(ctx), witnessReleaseTimeout)
	defer stopReleasing()
	_ = held.Release(releasing)
}
