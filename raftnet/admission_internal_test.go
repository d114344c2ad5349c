package raftnet

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// steadyLoad returns the average after 20 s in which the demands arrive before each probe, and each probe is delayed.
func steadyLoad(delay time.Duration, demands ...demand) *loadAverage {
	var a loadAverage
	for elapsed := time.Duration(0); elapsed < 20*time.Second; elapsed += probeSleep + delay {
		for _, d := range demands {
			a.addDemand(d)
		}
		a.advance(a.updated.Add(probeSleep + delay))
		a.addProbe(delay)
	}
	return &a
}

func TestLoadIsTheTimeForWhichRenewalsMakeTheLeaderLate(t *testing.T) {
	renewals := demand{flow: "holder", requests: 10, recurring: 10}
	require.Zero(t, steadyLoad(0, renewals).load, "on time")
	require.InDelta(t, 0.5, steadyLoad(probeSleep, renewals).load, 0.01, "late half of the time")
	require.InDelta(t, 0.005, steadyLoad(probeSleep, renewals, demand{flow: "flood", requests: 990}).load, 0.001,
		"late because of acquires")
}

func TestLoadOfOneHeavyFlowSparesTheOthers(t *testing.T) {
	limit := DefaultLimits().RenewalLoad
	var fleet []demand
	for i := range 20 {
		fleet = append(fleet, demand{flow: fmt.Sprint(i), requests: 1, recurring: 1})
	}
	require.Greater(t, steadyLoad(probeSleep, fleet...).loadFor("newcomer"), limit, "among equal flows")

	flooded := steadyLoad(time.Second, append(fleet, demand{flow: "flood", requests: 1000, recurring: 1000})...)
	require.Greater(t, flooded.loadFor("flood"), limit, "the flood")
	require.Less(t, flooded.loadFor("newcomer"), limit, "beside a flood")
}

// A pause of the process delays a probe, and makes the renewals in progress overdue.
func TestLoadIgnoresOnePause(t *testing.T) {
	a := steadyLoad(0, demand{requests: 1, recurring: 1})
	const pause = time.Minute
	a.advance(a.updated.Add(pause))
	a.addProbe(pause)
	a.addOverdue(pause)
	a.addOverdue(pause)
	require.Less(t, a.load, DefaultLimits().RenewalLoad)
}

// The leader is late and saturated at either rate. Rejected callers may only add a small part to that rate.
func TestRetrySpacingFollowsTheMeasuredCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, perSecond := range []float64{100, 10_000} {
			m := newLoadMeter(DefaultLimits())
			m.average = loadAverage{updated: time.Now(), load: m.limit, requests: perSecond * loadWindow.Seconds()}
			require.InEpsilon(t, perSecond/retryShare, 1/m.retrySpacing().Seconds(), 0.01)
			m.average.load *= 2
			require.InEpsilon(t, perSecond/retryShare/2, 1/m.retrySpacing().Seconds(), 0.01)
		}
	})
}

// Rejected callers are told to retry 500 µs apart, so the last of 20,000 waits 10 s. The delay is at least a second,
// and at most maxRetryAfter.
func TestRetryDelaysGrowWithTheRejectedCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s retrySchedule
		for callers, want := range map[int]time.Duration{
			100:     time.Second,
			20_000:  10 * time.Second,
			100_000: maxRetryAfter,
		} {
			var got time.Duration
			for range callers {
				got = s.next(500 * time.Microsecond)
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

func TestWeighCountsWhatWillRecur(t *testing.T) {
	for name, tc := range map[string]struct {
		mutation            protocol.Mutation
		requests, recurring int
	}{
		"acquire":            {protocol.Mutation{Op: lease.OpAcquire}, 1, 0},
		"standalone renewal": {protocol.Mutation{Op: lease.OpRenew}, 1, 1},
		"attachment":         {protocol.Mutation{Op: lease.OpRenew, Session: 1}, 1, 0},
		"session renewal":    {protocol.Mutation{Op: protocol.OpRenewSession, Session: 1}, 1, 1},
		"new session":        {protocol.Mutation{Op: protocol.OpOpenSession}, openWeight, openWeight},
	} {
		requests, recurring := weigh([]protocol.Mutation{tc.mutation})
		require.Equal(t, []int{tc.requests, tc.recurring}, []int{requests, recurring}, name)
	}
}

func TestFewRenewalsOnTimeAreSeldomProbed(t *testing.T) {
	// probesPerSecond sends renewals at that rate, each with other requests, and delays each probe.
	probesPerSecond := func(rate, others int, delay time.Duration) (probes float64) {
		synctest.Test(t, func(t *testing.T) {
			const seconds = 20
			ctx, stop := context.WithCancel(t.Context())
			m := newLoadMeter(DefaultLimits())
			var running sync.WaitGroup
			running.Go(func() {
				m.probeLoop(ctx, func() {
					probes += 1.0 / seconds
					time.Sleep(delay)
				})
			})
			for i := range rate * seconds {
				m.count(ctx, 1+others, 1)
				time.Sleep(time.Second / time.Duration(rate) * time.Duration(1+i%3) / 2)
			}
			stop()
			running.Wait()
		})
		return probes
	}
	require.InDelta(t, 1, probesPerSecond(6, 0, 0), 0.2, "few")
	require.InDelta(t, 6, probesPerSecond(6, 100, 0), 0.2, "few, in a flood")
	require.InDelta(t, 6, probesPerSecond(6, 0, 5*time.Millisecond), 0.2, "few, but late")
	require.InDelta(t, 40, probesPerSecond(40, 0, 0), 3, "many")
}
