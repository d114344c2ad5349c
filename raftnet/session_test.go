package raftnet_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// In these tests, l is the leader. A log entry costs far more than one renewal in it, so the renewal of a session can
// "linger": it waits up to 400 ms for other mutations with which to share an entry.

const sessionTTL = 10 * time.Second

// openSession opens a session of "holder", and returns the mutation that renews it.
func (m *member) openSession(t *testing.T) protocol.Mutation {
	t.Helper()
	open := protocol.MutationOf(lease.OpenSessionRequest{Owner: "holder", TTL: sessionTTL})
	outcomes, err := m.Propose(t.Context(), []protocol.Mutation{open})
	require.NoError(t, err)
	require.NoError(t, outcomes[0].Err)
	return protocol.MutationOf(lease.RenewSessionRequest{Session: outcomes[0].Session.Session.ID, Owner: "holder"})
}

// attach returns the renewal that attaches the lease of "holder" on k to a session.
func attach(session lease.SessionID) protocol.Mutation {
	return protocol.MutationOf(lease.RenewRequest{Key: "k", Owner: "holder", Epoch: 1, TTL: sessionTTL, Session: session})
}

// 100 renewals arrive within 3 s. Each may linger for 400 ms, so together they need only 8 entries.
func TestSessionRenewalsShareEntries(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		var renewals []protocol.Mutation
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

// A renewal on any schedule can afford to linger. It must not linger if the holder may be short of time, or if it
// carries a release.
func TestSessionRenewalLingersOnlyOnSchedule(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		time.Sleep(time.Second)
		renewal := l.openSession(t)
		// latencyAfter sleeps for pause, renews the session, and returns how long the renewal took.
		latencyAfter := func(pause time.Duration, releases ...protocol.Mutation) time.Duration {
			time.Sleep(pause)
			began := time.Now()
			outcomes, err := l.Propose(t.Context(), append(releases, renewal))
			require.NoError(t, err)
			require.NoError(t, outcomes[len(releases)].Err)
			return time.Since(began)
		}
		require.Equal(t, 400*time.Millisecond, latencyAfter(sessionTTL/3), "on schedule")
		require.Equal(t, 400*time.Millisecond, latencyAfter(sessionTTL/20), "on a faster schedule")
		require.Equal(t, 10*time.Millisecond, latencyAfter(10*time.Millisecond), "retry")
		require.Zero(t, latencyAfter(2*sessionTTL/3), "near expiry")
		require.Zero(t, latencyAfter(sessionTTL/3, release("holder", 1)), "with a release")
		c.isolate(l)
		l = c.leader(l) // the next leader
		require.Zero(t, latencyAfter(sessionTTL/3), "after an election")
	})
}

// Two clients wait for a key whose lease is kept alive by a session. The first waits for a minute, and the second for
// only 5 s.
func TestWaiterFollowsSession(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		renewal := l.openSession(t)
		l.mustDo(t, acquire("k", "holder", sessionTTL))
		l.mustDo(t, attach(renewal.Session))
		first := l.poll("first", time.Minute, noPriorWait)
		second := l.poll("second", 5*time.Second, noPriorWait)
		time.Sleep(time.Second / 10)

		// For 15 s, the renewals are the only log entries: the waiters cause none.
		before := l.fsm.AppliedIndex()
		for range 30 {
			time.Sleep(time.Second / 2)
			l.mustDo(t, renewal)
		}
		require.EqualValues(t, 30, l.fsm.AppliedIndex()-before, "entries")

		// The second waiter's poll has ended meanwhile, and reports the extended expiry.
		held, ok := errors.AsType[*lease.HeldError]((<-second.result).err)
		require.True(t, ok)
		require.Greater(t, held.Remaining, sessionTTL-time.Second)

		// The first waiter gets the key exactly one TTL after the last renewal.
		renewed := time.Now()
		first.granted(t, "first", 2)
		require.Equal(t, sessionTTL, time.Since(renewed))
	})
}

// Late renewals make the leader reject new leases (see admission_test.go), whether they renew a session or attach a
// lease to one. It must still be possible to open a session.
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
