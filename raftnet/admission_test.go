package raftnet_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// An overloaded leader rejects new leases, so that it can still renew the existing ones. Its "saturation" is the load
// from renewals as a multiple of the limit, and from 1 on, admission is closed.
//
// Work takes no time on the fake clock of these tests. So they make the leader, l, short of CPU with l.cpuDelay.

func (m *member) saturation(t *testing.T) float64 {
	t.Helper()
	return m.metric(t, "leasenode_saturation_ratio", "").GetGauge().GetValue()
}

// renewals is a load of one batch every 100 ms, which renews the lease of the owner "o" on the key "r".
// A size above the limit of a batch is sent as several.
type renewals struct{ size int }

func never() bool { return false }

// sendUntil sends batches until done returns true, or for 8 s.
func (r renewals) sendUntil(l *member, done func() bool) {
	_, _ = l.do(acquire("r", "o", time.Hour)) // fails if the key is already held
	renewal := protocol.Mutation{Op: lease.OpRenew, Key: "r", Owner: "o", Epoch: 1, TTL: time.Second}
	batch := slices.Repeat([]protocol.Mutation{renewal}, min(r.size, lease.MaxBatchRenew))
	var all sync.WaitGroup
	defer all.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	for ; ctx.Err() == nil && !done(); time.Sleep(100 * time.Millisecond) {
		for range r.size / len(batch) {
			all.Go(func() { _, _ = l.Propose(ctx, batch) })
		}
	}
}

// wantRejected checks that an acquire of key is rejected because of the overload.
func (m *member) wantRejected(t *testing.T, key string) {
	t.Helper()
	if _, err := m.do(acquire(key, "new", time.Hour)); protocol.RetryAfter(err) < time.Second {
		t.Errorf("acquire %q at saturation %.2f: %v, want a rejection with a retry delay", key, m.saturation(t), err)
	}
}

// Whether an acquire is admitted depends on its key, and on how severe the overload is:
//
//	key      state                     mild overload   severe overload
//	new      never granted             rejected        (not tried)
//	old      free for more than 10 s   rejected        (not tried)
//	recent   free for less than 10 s   admitted        rejected
//	k        held                      admitted        admitted
func TestSaturatedLeaderRejectsOnlyNewLeases(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		granted := acquire("k", "first", time.Hour)
		granted.RequestID = "id"
		l.mustDo(t, granted)
		l.mustDo(t, acquire("old", "o", time.Second))
		time.Sleep(11 * time.Second)
		l.mustDo(t, acquire("recent", "o", time.Second))
		l.cpuDelay.Store(int64(30 * time.Millisecond))
		renewals{size: 10}.sendUntil(l, never)

		// Mild overload. Three acquires are rejected, and never enter the log.
		entries := l.entries(t, "applied")
		l.wantRejected(t, "new")
		l.wantRejected(t, "old")
		_, err := l.Wait(t.Context(), protocol.Poll{Mutation: acquire("new", "o", time.Hour), Wait: time.Second})
		if protocol.RetryAfter(err) == 0 {
			t.Errorf("Wait(free key) = %v, want a rejection with a retry delay", err)
		}
		n := l.metric(t, "leasenode_admission_rejections_total", "").GetCounter().GetValue()
		if n != 3 || l.entries(t, "applied") > entries+1 {
			t.Errorf("%v rejections took %d entries, want 3 rejections and at most 1 entry",
				n, l.entries(t, "applied")-entries)
		}

		// The leader still admits the retry of a granted acquire, a takeover, and the acquire of another client.
		if a := l.mustDo(t, granted); a.Record.Epoch != 1 {
			t.Errorf("retried acquire = %+v, want epoch 1", a)
		}
		l.mustDo(t, acquire("recent", "successor", time.Second))
		_, err = l.Propose(flow.With(t.Context(), "other"), []protocol.Mutation{acquire("other", "o", time.Hour)})
		if err != nil {
			t.Errorf("Propose() in another flow = %v, want nil", err)
		}

		// Severe overload. A takeover is now rejected too, but a release still hands k to its waiter.
		l.cpuDelay.Store(int64(200 * time.Millisecond))
		renewals{size: 10}.sendUntil(l, never)
		l.wantRejected(t, "recent")
		waiter := l.poll("waiter", time.Second, noPriorWait)
		l.mustDo(t, release("first", 1))
		waiter.granted(t, "waiter", 2)

		// The load has ended. Admission stays closed through a brief lull, and then reopens.
		l.cpuDelay.Store(0)
		time.Sleep(2 * time.Second)
		l.wantRejected(t, "new")
		time.Sleep(6 * time.Second)
		l.mustDo(t, acquire("new", "o", time.Hour))
	})
}

// Slow disks, slow links or stalled followers delay renewals too, but must not close admission while the batches of
// renewals are small.
func TestSlownessSaturatesOnlyUnderLoad(t *testing.T) {
	disks := func(c *cluster) { slowDisks(500*time.Millisecond, c.members...) }
	stall := func(c *cluster) {
		for _, m := range c.others(c.leader()) {
			time.AfterFunc(3*time.Second, m.log.hang())
		}
	}
	for name, tc := range map[string]struct {
		slow      func(*cluster)
		size      int
		saturates bool
	}{
		"disks":            {slow: disks, size: 20},
		"links":            {slow: func(c *cluster) { c.setRoundTrip(600*time.Millisecond, c.members...) }, size: 20},
		"stall":            {slow: stall, size: 20},
		"disks under load": {slow: disks, size: 2000, saturates: true},
	} {
		t.Run(name, func(t *testing.T) {
			withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
				tc.slow(c)
				renewals{size: tc.size}.sendUntil(l, func() bool { return l.saturation(t) > 1.05 })
				if s := l.saturation(t); (tc.saturates && s < 1) || (!tc.saturates && s > 0.7) {
					t.Errorf("saturation = %.2f, want saturated = %t (>= 1 if so, otherwise <= 0.7)", s, tc.saturates)
				}
			})
		})
	}
}

// The leader is equally late in both cases. New sessions announce renewals, so they close admission although none has
// been renewed. Acquires alone do not.
func TestLateLeaderRejectsOnlyIfItsLoadRecurs(t *testing.T) {
	for _, m := range []protocol.Mutation{
		protocol.MutationOf(lease.OpenSessionRequest{Owner: "holder", TTL: sessionTTL}),
		acquire("k", "holder", sessionTTL),
	} {
		withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
			l.cpuDelay.Store(int64(50 * time.Millisecond))
			for range 100 {
				_, _ = l.do(m)
				time.Sleep(20 * time.Millisecond)
			}
			_, err := l.do(acquire("new", "o", time.Hour))
			require.Equal(t, m.Op == protocol.OpOpenSession, protocol.RetryAfter(err) > 0, "after %v: %v", m.Op, err)
		})
	}
}

func TestLateLeaderDoesNotBlameRenewalsForOtherRequests(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		l.cpuDelay.Store(int64(50 * time.Millisecond))
		renewals{size: 10}.sendUntil(l, func() bool {
			for range 100 {
				l.CountRequest(flow.With(t.Context(), "reader"))
			}
			return false
		})
		l.mustDo(t, acquire("new", "o", time.Hour))
	})
}

// A renewal succeeds even if it cannot attach its lease to the session that it names. It then recurs.
func TestLateLeaderCountsRenewalsThatDoNotAttach(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		l.mustDo(t, acquire("k", "holder", sessionTTL))
		l.cpuDelay.Store(int64(50 * time.Millisecond))
		const unknownSession = 7
		for range 100 {
			l.mustDo(t, attach(unknownSession))
			time.Sleep(20 * time.Millisecond)
		}
		l.wantRejected(t, "new")
	})
}

// proposeLate proposes mutations five times, each a second after they arrived.
func (m *member) proposeLate(t *testing.T, mutations ...protocol.Mutation) {
	t.Helper()
	for range 5 {
		ctx := flow.WithArrival(t.Context())
		time.Sleep(time.Second)
		synctest.Wait()                 // the periodic tick is due too, and would dilute an entry that it shares
		require.NoError(t, m.Tick(ctx)) // another entry must not hide the delay
		_, err := m.Propose(ctx, mutations)
		require.NoError(t, err)
	}
}
