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
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// One address or path can lead two proxies to different stores: to a copy, or to a region that lags. So a proxy serves
// only after a running one has seen its probe, or if none is running.
//
// The witness's lease tells which is the case. One of the proxies that answer probes holds it, and the others wait for
// it, so it is normally free only if there is none. A proxy without a proof never joins that queue, and answers no probe. One whose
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
// of others until ctx ends. If another group has begun, it repeats all that, and no database opens until it has the proof.
// ttl is how long a proxy that has died delays the start of the next.
//
// It returns [ErrWrongStore] if a proof fails, a [*lease.InvalidError] if the cluster does not allow ttl before the first
// proof, and nil when ctx ends.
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
		if lease.CodeOf(err) == lease.CodeInvalid {
			return err
		}
		if err != nil {
			return nil
		}
		m.lacksProof.Store(false)
		proved()
		m.serveAsWitness(ctx, h, group, held)
		m.lacksProof.Store(ctx.Err() == nil)
	}
}

// awaitNewProof waits while [Manager.RunWitness] repeats its proof.
func (m *Manager) awaitNewProof(ctx context.Context) error {
	for waited := time.Duration(0); m.lacksProof.Load(); waited += leasePollInterval {
		if waited >= m.config.Timeout || !wakeup.Sleep(ctx, leasePollInterval) {
			return fmt.Errorf("%w: no proof yet that the running replicas have the same store", objects.ErrUnavailable)
		}
	}
	return nil
}

func inGroup(group string) holder.AcquireOption {
	return holder.WithAttributes(map[string]string{groupAttribute: group})
}

// awaitProof returns a new group and the witness's lease if that was free, or else the group that has seen the probes. The
// error is errOtherServer, the rejection of the TTL, or that of ctx.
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
		if lease.CodeOf(err) == lease.CodeInvalid && !m.lacksProof.Load() { // a proxy that has served keeps its tenants
			return "", nil, err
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
	// Proxies take turns with each probe. If they began again after a missed turn, none might ever finish.
	asked, passed := "", 0
	for timeout := joinTimeout; ctx.Err() == nil; {
		group, err := m.currentGroup(ctx)
		hasChanged := false
		if err == nil {
			if group != asked {
				asked, passed = group, 0
			}
			hasChanged = m.whileGroupLasts(ctx, group, witnessPollInterval, func(ctx context.Context) {
				err = s.resumeProbing(m.withRetryLimit(ctx), s.proxiesIn(s.bound.cluster, s.bound.clock, group, timeout), &passed)
			})
		}
		switch {
		case isVerdict(err):
			return group, err
		case ctx.Err() != nil:
		case hasChanged:
			timeout = joinTimeout
		default:
			m.config.Log.Warn("waiting for proof that the running replicas have the same store; "+
				"if they have lost their access to it for good, stop them", "error", err)
			wakeup.Sleep(ctx, time.Second)
			timeout = min(2*timeout, answerTimeout)
		}
	}
	return "", ctx.Err()
}

// AskWitness returns [ErrWrongStore] if a running proxy does not see what this process stores. Without an answer within
// 6 s it returns nil, because a command may be needed to repair the service. Call [Store.Bind] first.
func (s *Store) AskWitness(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, queueTimeout+askTimeout)
	defer cancel()
	witness, err := s.bound.cluster.Get(ctx, lease.GetRequest{Key: s.witnessKey()})
	if err != nil || witness.Remaining <= 0 {
		return nil
	}
	look := s.proxiesIn(s.bound.cluster, s.bound.clock, witness.Record.Attributes[groupAttribute], askTimeout)
	// It sends only one probe, because commands come in batches, and share the probe's key with the proxies that join.
	if errors.Is(s.resumeProbing(ctx, look, new(probeRounds-1)), errOtherServer) {
		return bindingError(fmt.Sprintf("cannot use the store %s: a running replica does not see what this command stores "+
			"there, so one of them has a copy. Run the command on a replica's host", s.location()))
	}
	return nil
}

// currentGroup returns that of the witness's latest lease.
func (m *Manager) currentGroup(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, m.config.Timeout)
	defer cancel()
	current, err := m.cluster().Get(ctx, lease.GetRequest{Key: m.config.Store.witnessKey()})
	return current.Record.Attributes[groupAttribute], err
}

// whileGroupLasts runs f with a context that ends once another group has begun, and reports whether that has happened.
func (m *Manager) whileGroupLasts(ctx context.Context, group string, interval time.Duration, f func(context.Context)) (hasChanged bool) {
	var checking sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	checking.Go(func() {
		defer cancel()
		for !hasChanged && wakeup.Sleep(ctx, interval) {
			current, err := m.currentGroup(ctx)
			hasChanged = err == nil && current != group
		}
	})
	f(ctx)
	cancel()
	checking.Wait()
	return hasChanged
}

// serveAsWitness answers probes, and holds the witness's lease or waits for it. It returns when another proxy has started
// without a proof. held is nil unless this proxy has the lease already.
func (m *Manager) serveAsWitness(ctx context.Context, h *holder.Holder, group string, held *holder.Lease) {
	m.whileGroupLasts(ctx, group, bindingInterval, func(ctx context.Context) {
		// Only Close waits for that. A look that is stuck in a file system must not delay the new proof.
		m.goUnlessClosed(func() { m.config.Store.answerProbes(ctx, group, m.config.Log) })
		for {
			if held != nil {
				holdUntilLost(ctx, held)
			}
			held, _ = h.Await(ctx, m.config.Store.witnessKey(), inGroup(group))
			if held == nil && !wakeup.Sleep(ctx, bindingInterval) {
				return
			}
		}
	})
}

// holdUntilLost also returns when ctx ends. It releases the lease.
func holdUntilLost(ctx context.Context, held *holder.Lease) {
	for held.AwaitHeld(ctx) == nil && wakeup.Await(ctx, held.Context().Done()) {
	}
	releasing, cancel := context.WithTimeout(context.WithoutCancel(ctx), witnessReleaseTimeout)
	defer cancel()
	_ = held.Release(releasing)
}
