package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios end some leases of a session without their holder asking for it. Such a lease is
// "detached": the session no longer extends it. The response to each renewal lists a page of detached keys,
// and the holder acknowledges them to get the next page. A holder that missed one would keep using an expired
// lease.

const sessionTTL = 6 * time.Second

// holdAttached acquires n keys, and waits until they are attached.
func (s *scenario) holdAttached(h *holder.Holder, n int) (held []*holder.Lease) {
	s.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	leader := s.direct[s.awaitLeader()]
	for i := range n {
		l, err := h.Acquire(ctx, fmt.Sprintf("%03d", i))
		require.NoError(s.t, err)
		held = append(held, l)
	}
	s.waitUntil("an attached lease", func() bool {
		time.Sleep(sessionTTL / 2)
		result, err := leader.Get(ctx, lease.GetRequest{Key: held[n-1].Key()})
		return err == nil && result.Record.Session != 0
	})
	return held
}

// smallPages makes every node report two detached keys at a time.
func smallPages(c *Cluster) {
	for _, m := range c.machines {
		m.limits.state = fsm.DefaultLimits()
		m.limits.state.DetachedKeys = 2
	}
}

// An administrator evicts (revokes) all of a holder's leases but the first. The holder is cut off meanwhile,
// so that all evictions fall between two renewals, and 25 of them fill many pages. It must give up even the
// last evicted key before another holder gets that key, and must keep the first.
func TestEvictionEndsOnlyEvictedLeasesOfSession(t *testing.T) {
	t.Parallel()
	for _, evicted := range []int{1, 25} {
		runScenario(t, oneNode, smallPages, func(s *scenario) {
			h, cleanup := s.newHolder(h1, sessionTTL)
			defer cleanup()
			held := s.holdAttached(h, 1+evicted)
			kept := held[0].Context() // ends if the holder loses that lease
			s.setLinksFromHolder(h1, faults.LinkState{Cut: true})
			for _, l := range held[1:] {
				_, err := s.direct[n1].Evict(s.t.Context(), lease.EvictRequest{Key: l.Key(), Epoch: l.Epoch(), Mode: lease.EvictAtEnd})
				require.NoError(s.t, err)
			}
			s.setLinksFromHolder(h1, faults.LinkState{})
			s.checkHandoff(held[evicted].Key(), held[evicted], sessionTTL)
			time.Sleep(2 * sessionTTL)
			if kept.Err() != nil {
				s.reportViolation("a disturbed lease", "after %d evictions of other keys: %v",
					evicted, context.Cause(kept))
			}
		})
	}
}

// Another process with the holder's identity releases five of its six leases. It also acknowledges none, some
// or all of those detachments, so the holder never sees their keys. The holder must still give up the five
// within one TTL, and keep the sixth.
func TestReleaseByAnotherProcessEndsLeasesOfSession(t *testing.T) {
	t.Parallel()
	for _, acknowledged := range []uint64{0, 3, 5} {
		runScenario(t, oneNode, smallPages, func(s *scenario) {
			h, cleanup := s.newHolder(h1, sessionTTL)
			defer cleanup()
			held := s.holdAttached(h, 6)
			kept := held[0].Context() // ends if the holder loses that lease
			node := s.machines[n1].backend()
			page, err := node.Sessions(lease.SessionsRequest{})
			require.NoError(s.t, err)
			session := page.Sessions[0]
			var mutations []protocol.Mutation
			for _, l := range held[1:] {
				mutations = append(mutations, protocol.MutationOf(lease.ReleaseRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()}))
			}
			outcomes, err := node.Propose(s.t.Context(), append(mutations, protocol.Mutation{
				Op: protocol.OpRenewSession, Session: session.ID, Owner: session.Owner, Identity: session.Identity, Acknowledged: acknowledged,
			}))
			require.NoError(s.t, err)
			require.NoError(s.t, outcomes[len(mutations)].Err)
			time.Sleep(sessionTTL)
			for _, l := range held[1:] {
				if l.Held() {
					s.reportViolation("exclusion", "%s is held one TTL after its release, with %d acknowledged",
						l.Key(), acknowledged)
				}
			}
			if kept.Err() != nil {
				s.reportViolation("a disturbed lease", "after releases of other keys: %v", context.Cause(kept))
			}
		})
	}
}

// When a session expires, a watcher must get an event for each of its keys. The nodes restart first, so they
// must rebuild the pending expiries from their state.
func TestSessionExpiryReachesWatchersAfterRestart(t *testing.T) {
	t.Parallel()
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		h, cleanup := s.newHolder(h1, sessionTTL)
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
			h.Close() // the watch has begun, so stop renewing the session
			for _, e := range update.Events {
				require.True(s.t, e.Kind == lease.Expired && pending[e.Record.Key], "unexpected event %+v", e)
				delete(pending, e.Record.Key)
			}
		}
		if len(pending) > 0 {
			s.reportViolation("watch", "%d keys of an expired session have no event", len(pending))
		}
	})
}
