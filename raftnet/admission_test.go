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
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// An overloaded leader rejects new leases, so that it can still renew the existing ones. Its "saturation" is the load
// from renewals as a multiple of the limit, and from 1 on, admission is closed.
//
// Work takes no time on the fake clock of these tests. So most of them saturate the leader, l, with renewals that are
// late: they sleep between their arrival and their proposal, as they would wait in an overloaded node.

func (m *member) saturation(t *testing.T) float64 {
	t.Helper()
	return m.metric(t, "leasenode_saturation_ratio", "").GetGauge().GetValue()
}

// renewals is a load of one batch every 100 ms, which renews the lease of the owner "o" on the key "r".
type renewals struct {
	size  int           // renewals per batch
	delay time.Duration // between the arrival of a batch and its proposal
}

func never() bool { return false }

// sendUntil sends batches until done returns true, or for 8 s.
func (r renewals) sendUntil(l *member, done func() bool) {
	_, _ = l.do(acquire("r", "o", time.Hour)) // fails if the key is already held
	renewal := lease.Mutation{Op: lease.OpRenew, Key: "r", Owner: "o", Epoch: 1, TTL: time.Second}
	batch := slices.Repeat([]lease.Mutation{renewal}, r.size)
	var all sync.WaitGroup
	defer all.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	for ; ctx.Err() == nil && !done(); time.Sleep(100 * time.Millisecond) {
		all.Go(func() {
			ctx := flow.WithArrival(ctx)
			time.Sleep(r.delay)
			_, _ = l.Propose(ctx, batch)
		})
	}
}

// wantRejected checks that an acquire of key is rejected because of the overload.
func (m *member) wantRejected(t *testing.T, key string) {
	t.Helper()
	if _, err := m.do(acquire(key, "new", time.Hour)); lease.RetryAfter(err) < time.Second {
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
		late := renewals{size: 1, delay: 100 * time.Millisecond}
		late.sendUntil(l, never)

		// Mild overload. Three acquires are rejected, and never enter the log.
		entries := l.entries(t, "applied")
		l.wantRejected(t, "new")
		l.wantRejected(t, "old")
		_, err := l.Wait(t.Context(), lease.Poll{Mutation: acquire("new", "o", time.Hour), Wait: time.Second})
		if lease.RetryAfter(err) == 0 {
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
		_, err = l.Propose(flow.With(t.Context(), "other"), []lease.Mutation{acquire("other", "o", time.Hour)})
		if err != nil {
			t.Errorf("Propose() in another flow = %v, want nil", err)
		}

		// Severe overload. A takeover is now rejected too, but a release still hands k to its waiter.
		late.delay *= 3
		late.sendUntil(l, never)
		l.wantRejected(t, "recent")
		waiter := l.poll("waiter", time.Second, noPriorWait)
		l.mustDo(t, release("first", 1))
		waiter.granted(t, "waiter", 2)

		// The load has ended. Admission stays closed through a brief lull, and reopens only much later.
		time.Sleep(2 * time.Second)
		l.wantRejected(t, "new")
		time.Sleep(25 * time.Second)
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
		"disks under load": {slow: disks, size: 1000, saturates: true},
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

// Opening a session counts as load in advance, so many new sessions close admission although none has been renewed.
func TestSessionSurgeClosesAdmissionBeforeItsRenewals(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		open := lease.OpenSessionRequest{Owner: "holder", TTL: sessionTTL}.Mutation()
		var all sync.WaitGroup
		for range 3 * raftnet.DefaultLimits().SessionRate / 2 {
			all.Go(func() { _, _ = l.do(open) })
		}
		all.Wait()
		time.Sleep(time.Second)
		l.wantRejected(t, "new")
	})
}

// The late renewals all fail, because "r" has another owner. They say nothing about future load, and must not count.
func TestRenewalsOfLostLeasesDoNotCloseAdmission(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		l.mustDo(t, acquire("r", "successor", time.Hour))
		renewals{size: 1, delay: 300 * time.Millisecond}.sendUntil(l, never)
		l.mustDo(t, acquire("new", "o", time.Hour))
	})
}

// proposeLate proposes mutations five times, each a second after they arrived.
func (m *member) proposeLate(t *testing.T, mutations ...lease.Mutation) {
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

// Late renewals that ask to attach a lease to a session close admission. If the lease is attached, it needs no more
// renewals, so admission reopens within 3 s. If the session has another owner, the lease is not attached. Its renewals
// will then recur, so admission must stay closed.
func TestAdmissionStaysClosedOnlyIfRenewalsFailToAttach(t *testing.T) {
	for sessionOwner, staysClosed := range map[string]bool{"holder": false, "other": true} {
		withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
			open := lease.OpenSessionRequest{Owner: sessionOwner, TTL: time.Minute}.Mutation()
			opened, err := l.Propose(t.Context(), []lease.Mutation{open})
			require.NoError(t, err)
			l.mustDo(t, acquire("k", "holder", sessionTTL))
			l.proposeLate(t, attach(opened[0].Session.Session.ID))
			l.wantRejected(t, "new")
			time.Sleep(3 * time.Second)
			require.Equal(t, staysClosed, l.saturation(t) >= 1, "saturated with a session of %q", sessionOwner)
		})
	}
}

// Each late batch has 99 renewals of a lost lease, and one valid renewal. Only the valid one's share of the batch
// counts as load, which is too little to close admission.
func TestAdmissionIgnoresLostLeasesBesideALateRenewal(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		l.mustDo(t, acquire("k", "holder", sessionTTL))
		l.mustDo(t, acquire("lost", "successor", time.Hour))
		lost := lease.Mutation{Op: lease.OpRenew, Key: "lost", Owner: "holder", Epoch: 1, TTL: sessionTTL}
		const noSession = 0
		l.proposeLate(t, append(slices.Repeat([]lease.Mutation{lost}, 99), attach(noSession))...)
		l.mustDo(t, acquire("new", "o", time.Hour))
	})
}
