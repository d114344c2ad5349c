package raftnet

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// An overloaded leader rejects new leases, so that it can still renew the existing ones. These tests feed made-up log
// entries to a renewalLoad, which estimates the overload as a "saturation". From 1 on, new leases would be rejected.
//
// An entry adds load if renewals fill it, or if its renewals are late. The load is charged to a "flow", which is a
// client. If one flow causes most of it, saturationFor returns a lower value for the other flows.
//
// An "item" is a mutation, and a "lane" is a flow's queue for renewals or for other (normal) items.
// callOf(lane, items, size) returns a request in that lane, with that many items of size bytes.

// loadOf returns the load after 10 s of full entries, each with one item of each lane.
func loadOf(lanes ...laneName) *renewalLoad {
	l := newRenewalLoad(DefaultLimits())
	for range 200 {
		recordEntry(l, 1, lanes...)
	}
	return l
}

// recordEntry records an entry that took 50 ms, with one item of each lane. fill is how full the entry was,
// from 0 to 1.
func recordEntry(l *renewalLoad, fill float64, lanes ...laneName) {
	var items []*item
	for _, name := range lanes {
		c := callOf(name, 1, 1)
		c.arrived = time.Now()
		if name.priority == priorityRenewal {
			c.ttl = time.Second
			c.items[0].load = loadRecurring
		}
		items = append(items, &c.items[0])
	}
	time.Sleep(50 * time.Millisecond)
	l.record(items, fill, 50*time.Millisecond)
}

func TestAdmissionAttributesLoadToFlows(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		// One flow fills the entries with renewals. Only that flow is rejected.
		flood := renewalLane("flood")
		if l := loadOf(flood); l.saturationFor("flood") < 1 || l.saturationFor("other") >= 1 {
			t.Errorf("saturation = %.2f for the flood, %.2f for others; want >= 1 and < 1",
				l.saturationFor("flood"), l.saturationFor("other"))
		}

		// Acquires take up most of each entry, but delay no renewal. That is no overload.
		if s := loadOf(flood, normalLane("acquires")).saturation(); s >= 1 {
			t.Errorf("saturation with entries filled by acquires = %.2f, want < 1", s)
		}

		// Twenty flows fill the entries together. Even a flow without any load is rejected.
		var fleet []laneName
		for i := range 20 {
			fleet = append(fleet, renewalLane(fmt.Sprint(i)))
		}
		l := loadOf(fleet...)
		if s := l.saturationFor("newcomer"); s < 1 {
			t.Errorf("saturation for a new flow among many = %.2f, want >= 1", s)
		}

		// The load fades, and idle flows are forgotten.
		time.Sleep(time.Minute)
		if s := l.saturation(); s > 0.1 || len(l.recurring.flows) > 0 {
			t.Errorf("saturation after an idle minute = %.2f with %d flows, want <= 0.1 and no flows",
				s, len(l.recurring.flows))
		}
	})
}

// Rejected callers are told to retry 500 µs apart, so the last of 20,000 waits 10 s. The delay is at least a second,
// and at most maxRetryAfter.
func TestRetryDelaysGrowWithTheRejectedCallers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var s retrySchedule
		for callers, want := range map[int]time.Duration{
			100:     time.Second,
			20_000:  10 * time.Second,
			100_000: maxRetryAfter,
		} {
			var got time.Duration
			for range callers {
				got = s.next()
			}
			if got != want {
				t.Errorf("the last of %d callers waits %v, want %v", callers, got, want)
			}
			time.Sleep(got)
		}
	})
}

// Nothing is taken from a queue of 1,000 bytes, while a client sends 100 calls of 100 bytes and cancels each. The
// canceled calls must make room for the later ones.
func TestAbandonedRenewalsDoNotPileUpInAStall(t *testing.T) {
	q := newProposalQueue(1000)
	for attempt := range 100 {
		c := callOf(laneName{priority: priorityRenewal}, 10, 10)
		ctx, cancel := context.WithCancel(c.ctx)
		c.ctx = ctx
		err := q.add(c)
		cancel()
		if err != nil {
			t.Fatalf("attempt %d: add() = %v, want nil", attempt, err)
		}
	}
	if items := q.takeBatch(1000); len(items) > 0 || q.size() > 0 {
		t.Errorf("takeBatch() returned %d items and left %d bytes, want 0 and 0", len(items), q.size())
	}
}

// The flow "flood" saturates the leader and stops. The saturation follows the recent peak of the load, so it stays high
// for a while. The flow "other" is now the heaviest, but must be rejected only when it fills the entries itself.
func TestFlowDoesNotInheritPeakOfAnother(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := loadOf(renewalLane("flood"))
		other := renewalLane("other")
		for range 200 {
			recordEntry(l, 0.2, other)
			if s := l.saturationFor("other"); s >= 1 {
				t.Fatalf("saturation for a light flow after a flood = %.2f, want < 1", s)
			}
		}
		for range 100 {
			recordEntry(l, 1, other)
		}
		if s := l.saturationFor("other"); s < 1 {
			t.Errorf("saturation for the next flood = %.2f, want >= 1", s)
		}
	})
}

// Each entry has two acquires of the flow "surge", and a renewal of the flow "owner" that has waited for a second. The
// acquires must be blamed for that delay, so only "surge" is rejected.
func TestAcquiresThatDelayRenewalsCloseAdmission(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := newRenewalLoad(DefaultLimits())
		for range 100 {
			renewal := callOf(renewalLane("owner"), 1, 1)
			acquire := callOf(normalLane("surge"), 2, 1)
			renewal.arrived = time.Now().Add(-time.Second)
			renewal.ttl = 10 * time.Second
			renewal.items[0].load = loadRecurring
			acquire.items[0].load = loadAcquire
			acquire.items[1].load = loadAcquire
			time.Sleep(50 * time.Millisecond)
			const fill, commit = 1, 50 * time.Millisecond
			l.record([]*item{&renewal.items[0], &acquire.items[0], &acquire.items[1]}, fill, commit)
		}
		if surge, owner := l.saturationFor("surge"), l.saturationFor("owner"); surge < 1 || owner >= 1 {
			t.Errorf("saturation = %.2f for the surge, %.2f for the owner; want >= 1 and < 1", surge, owner)
		}
	})
}

// One renewal that is 3 s late may be a hiccup. A second in a row saturates the leader.
func TestOneLateEntryDoesNotCloseAdmission(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := newRenewalLoad(DefaultLimits())
		for i, want := range []bool{false, true} {
			renewal := callOf(renewalLane("owner"), 1, 1)
			renewal.arrived = time.Now()
			renewal.ttl = 10 * time.Second
			renewal.items[0].load = loadRecurring
			time.Sleep(3 * time.Second) // the process is paused
			const fill, commit = 0, time.Millisecond
			l.record([]*item{&renewal.items[0]}, fill, commit)
			time.Sleep(loadInterval)
			if s := l.saturation(); (s >= 1) != want {
				t.Errorf("saturation after %d late entries = %.2f, want saturated = %t", i+1, s, want)
			}
		}
	})
}

// With 1,000 acquires queued, an idle leader puts all of them into the next entry. At a saturation of only 0.5, it
// takes no more than the minimum.
func TestAcquiresSlowDownBeforeSaturation(t *testing.T) {
	for saturation, want := range map[float64]int{0: 1000, 0.5: minNormalItems} {
		q := newProposalQueue(1 << 20)
		q.maxNormal = entryCost{}.normalLimit(saturation)
		for range 1000 {
			require.NoError(t, q.add(callOf(laneName{priority: priorityNormal}, 1, 1)))
		}
		require.Len(t, q.takeBatch(1<<20), want, "saturation %v", saturation)
	}
}

// The entries are full of renewals that attach their leases to sessions. Such a renewal is never repeated, so it adds
// no load unless it is late.
func TestPunctualAttachmentsAreNotLoad(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := newRenewalLoad(DefaultLimits())
		for range 200 {
			c := callOf(laneName{priority: priorityRenewal}, 1, 1)
			c.arrived = time.Now()
			c.ttl = time.Second
			c.items[0].load = loadAttachment
			time.Sleep(50 * time.Millisecond)
			const fill, commit = 1, 50 * time.Millisecond
			l.record([]*item{&c.items[0]}, fill, commit)
		}
		require.Zero(t, l.saturation())
	})
}

// A renewal is recurring load only if it will be repeated: not if it has attached its lease to a session, and not if
// its lease or session is lost.
func TestLoadKindFollowsTheOutcome(t *testing.T) {
	renew := lease.Mutation{Op: lease.OpRenew, Session: 1}
	session := lease.Mutation{Op: lease.OpRenewSession, Session: 1}
	attached := lease.Outcome{Result: lease.Result{Record: lease.Record{Session: 1}}}
	for name, tc := range map[string]struct {
		mutation lease.Mutation
		outcome  lease.Outcome
		want     loadKind
	}{
		"acquire":      {lease.Mutation{Op: lease.OpAcquire}, lease.Outcome{}, loadAcquire},
		"eviction":     {lease.Mutation{Op: lease.OpEvict}, lease.Outcome{}, loadNone},
		"standalone":   {lease.Mutation{Op: lease.OpRenew}, lease.Outcome{}, loadRecurring},
		"attached":     {renew, attached, loadAttachment},
		"not attached": {renew, lease.Outcome{}, loadRecurring},
		"lost lease":   {renew, lease.Outcome{Err: &lease.LostError{}}, loadNone},
		"lost session": {session, lease.Outcome{Err: &lease.SessionLostError{}}, loadNone},
		"session":      {session, lease.Outcome{Session: &lease.SessionResult{Detachments: 1}}, loadRecurring},
	} {
		require.Equal(t, tc.want, loadKindOf(&tc.mutation, tc.outcome), name)
	}
}
