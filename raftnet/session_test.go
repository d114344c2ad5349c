package raftnet_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

const sessionTTL = 10 * time.Second

// openSession opens a session of "holder", and returns its renewal.
func (m *member) openSession(t *testing.T) lease.Mutation {
	t.Helper()
	outcomes, err := m.Propose(t.Context(), []lease.Mutation{lease.OpenSessionRequest{Owner: "holder", TTL: sessionTTL}.Mutation()})
	require.NoError(t, err)
	require.NoError(t, outcomes[0].Err)
	return lease.RenewSessionRequest{Session: outcomes[0].Session.Session.ID, Owner: "holder"}.Mutation()
}

// attach returns the renewal that attaches the lease of "holder" on k to a session.
func attach(session lease.SessionID) lease.Mutation {
	return lease.RenewRequest{Key: "k", Owner: "holder", Epoch: 1, TTL: sessionTTL, Session: session}.Mutation()
}

// 100 renewals arrive within 3 s. Each may wait 400 ms to share an entry, so they need 8 entries.
func TestSessionRenewalsShareEntries(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		var renewals []lease.Mutation
		for range 100 {
			time.Sleep(30 * time.Millisecond)
			renewals = append(renewals, l.openSession(t))
		}
		before := l.fsm.AppliedIndex()
		var all sync.WaitGroup
		for _, m := range renewals {
			time.Sleep(30 * time.Millisecond)
			all.Go(func() {
				_, err := l.do(m)
				assert.NoError(t, err)
			})
		}
		all.Wait()
		require.EqualValues(t, 8, l.fsm.AppliedIndex()-before, "entries, including ticks")
		require.Less(t, l.saturation(t), 0.05, "saturation")
	})
}

func TestSessionRenewalLingersOnlyOnSchedule(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		time.Sleep(time.Second)
		renewal := l.openSession(t)
		// latency waits for after, renews the session, and returns how long the renewal took.
		latency := func(after time.Duration, releases ...lease.Mutation) time.Duration {
			time.Sleep(after)
			began := time.Now()
			outcomes, err := l.Propose(t.Context(), append(releases, renewal))
			require.NoError(t, err)
			require.NoError(t, outcomes[len(releases)].Err)
			return time.Since(began)
		}
		require.Equal(t, 400*time.Millisecond, latency(sessionTTL/3), "on schedule")
		require.Zero(t, latency(time.Second/2), "retry")
		require.Zero(t, latency(2*sessionTTL/3), "near expiry")
		require.Zero(t, latency(sessionTTL/3, release("holder", 1)), "with a release")
		c.isolate(l)
		l = c.leader(l)
		require.Zero(t, latency(sessionTTL/3), "after an election")
	})
}

// While a session keeps the lease alive, its waiters cause no entries, and see the extended expiry. The first
// gets the key one TTL after the last renewal.
func TestWaiterFollowsSession(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		renewal := l.openSession(t)
		l.mustDo(t, acquire("k", "holder", sessionTTL))
		l.mustDo(t, attach(renewal.Session))
		first := l.poll("first", time.Minute, 0)
		second := l.poll("second", 5*time.Second, 0)
		time.Sleep(time.Second / 10)
		before := l.fsm.AppliedIndex()
		for range 30 {
			time.Sleep(time.Second / 2)
			l.mustDo(t, renewal)
		}
		require.EqualValues(t, 30, l.fsm.AppliedIndex()-before, "entries")
		held, ok := errors.AsType[*lease.HeldError]((<-second.result).err)
		require.True(t, ok)
		require.Greater(t, held.Remaining, sessionTTL-time.Second)
		renewed := time.Now()
		first.granted(t, "first", 2)
		require.Equal(t, sessionTTL, time.Since(renewed))
	})
}

func TestLateSessionsAndAttachmentsSaturate(t *testing.T) {
	for _, attaching := range []bool{false, true} {
		withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
			m := l.openSession(t)
			if attaching {
				l.mustDo(t, acquire("k", "holder", sessionTTL))
				m = attach(m.Session)
			}
			l.proposeLate(t, m)
			l.wantRejected(t, "new")
			l.openSession(t)
		})
	}
}
