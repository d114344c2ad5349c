package sim

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

const sessionTTL = 6 * time.Second

// holdAttached acquires n keys of the maximum length, and waits until they are attached.
func (s *scenario) holdAttached(h *holder.Holder, n int) (held []*holder.Lease) {
	s.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	leader := s.direct[s.leader()]
	for i := range n {
		l, err := h.Acquire(ctx, fmt.Sprintf("%03d", i)+strings.Repeat("x", lease.MaxKeyBytes-3))
		require.NoError(s.t, err)
		held = append(held, l)
	}
	s.until("an attached lease", func() bool {
		time.Sleep(sessionTTL / 2)
		result, err := leader.Get(ctx, lease.GetRequest{Key: held[n-1].Key()})
		return err == nil && result.Record.Session != 0
	})
	return held
}

// The larger case evicts more keys between two renewals than the session can report.
func TestEvictionEndsOnlyEvictedLeasesOfSession(t *testing.T) {
	t.Parallel()
	for _, evicted := range []int{1, lease.MaxDetachedBytes/lease.MaxKeyBytes + 2} {
		runScenario(t, 1, nil, func(s *scenario) {
			h, cleanup := s.holder(0, sessionTTL)
			defer cleanup()
			held := s.holdAttached(h, 1+evicted)
			kept := held[0].Context()
			s.fromHolder(0, faults.LinkState{Cut: true})
			for _, l := range held[1:] {
				_, err := s.direct[0].Evict(s.t.Context(), lease.EvictRequest{Key: l.Key(), Epoch: l.Epoch(), Mode: lease.EvictAtEnd})
				require.NoError(s.t, err)
			}
			s.fromHolder(0, faults.LinkState{})
			s.checkHandoff(held[1].Key(), held[1], sessionTTL)
			time.Sleep(2 * sessionTTL)
			if kept.Err() != nil {
				s.caught("a disturbed lease", "after %d evictions of other keys: %v", evicted, context.Cause(kept))
			}
		})
	}
}

// The nodes restart first, so they must rebuild the pending expiries from their state.
func TestSessionExpiryReachesWatchersAfterRestart(t *testing.T) {
	t.Parallel()
	runScenario(t, 3, nil, func(s *scenario) {
		h, cleanup := s.holder(0, sessionTTL)
		defer cleanup()
		pending := map[string]bool{}
		for _, l := range s.holdAttached(h, 20) {
			pending[l.Key()] = true
		}
		s.killAll("with a live session")
		s.StartAll()
		time.Sleep(2 * sessionTTL)
		c, err := s.Client()
		require.NoError(s.t, err)
		defer c.Close()
		ctx, cancel := withTimeout(2 * sessionTTL)
		defer cancel()
		for update := range c.Watch(ctx, lease.WatchRequest{}) {
			h.Close()
			for _, e := range update.Events {
				require.True(s.t, e.Kind == lease.Expired && pending[e.Record.Key], "unexpected event %+v", e)
				delete(pending, e.Record.Key)
			}
		}
		if len(pending) > 0 {
			s.caught("watch", "%d keys of an expired session have no event", len(pending))
		}
	})
}
