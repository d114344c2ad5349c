package failback_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/failback"
)

// leader observes its candidates once a second.
type leader struct {
	failback.Tracker
	now time.Duration
}

// handOver waits until one of the candidates is due, and returns it with the time that this took.
func (l *leader) handOver(candidates ...failback.Candidate) (name string, waited time.Duration) {
	for began := l.now; ; l.now += time.Second {
		for _, plan := range l.Observe(l.now, candidates) {
			if l.now >= plan.DueAt {
				l.HandOver(l.now, plan.Candidate)
				return plan.Name, l.now - began
			}
		}
	}
}

// wait returns the time until c is due. That handover then lasts for the given time.
func (l *leader) wait(c failback.Candidate, lasts time.Duration) time.Duration {
	_, waited := l.handOver(c)
	l.Observe(l.now, nil)
	l.now += lasts
	return waited
}

func TestWaitDoublesUntilAHandoverLasts(t *testing.T) {
	var l leader
	c := failback.Candidate{Name: "a", Priority: 5}
	for _, seconds := range []time.Duration{10, 20, 40, 80, 160, 320, 640, 960, 960} {
		require.Equal(t, seconds*time.Second, l.wait(c, time.Second))
	}
	require.Equal(t, failback.Lasting, l.wait(c, failback.Lasting))
	require.Equal(t, failback.MinWait, l.wait(c, failback.Lasting-time.Second))
	require.Equal(t, 2*failback.MinWait, l.wait(c, 0))
}

func TestOrderlyRestartsAreExcusedUntilTheyAreALoop(t *testing.T) {
	var l leader
	c := failback.Candidate{Name: "a", Priority: 5}
	restart := func(after time.Duration) time.Duration {
		waited := l.wait(c, after)
		l.Excuse(l.now, c)
		l.Excuse(l.now, c)
		return waited
	}
	for range 11 {
		require.Equal(t, failback.MinWait, restart(time.Second))
	}
	require.Equal(t, 2*failback.MinWait, restart(failback.Lasting))
	require.Equal(t, failback.MinWait, restart(time.Second))
	require.Equal(t, failback.MinWait, l.wait(c, time.Second))
	require.Equal(t, 2*failback.MinWait, l.wait(c, time.Second), "a crash is not excused")
}

func TestWaitBelongsToThePriority(t *testing.T) {
	var l leader
	l.wait(failback.Candidate{Name: "a", Priority: 5}, 0)
	require.Equal(t, 2*failback.MinWait, l.wait(failback.Candidate{Name: "restarted", Priority: 5}, 0))
	require.Equal(t, failback.MinWait, l.wait(failback.Candidate{Name: "a", Priority: 6}, 0))
	require.Equal(t, failback.MinWait, l.wait(failback.Candidate{Name: "invalid", Priority: 1000}, 0))

	name, waited := l.handOver(failback.Candidate{Name: "failing", Priority: 5}, failback.Candidate{Name: "b", Priority: 1})
	require.Equal(t, "b", name)
	require.Equal(t, failback.MinWait, waited)
}

func TestCandidateMustStayFit(t *testing.T) {
	var tracker failback.Tracker
	c := []failback.Candidate{{Name: "a", Priority: 1}}
	require.True(t, tracker.Observe(0, c)[0].New)
	require.False(t, tracker.Observe(time.Second, c)[0].New)
	require.Empty(t, tracker.Observe(9*time.Second, nil))
	plan := tracker.Observe(10*time.Second, c)[0]
	require.Equal(t, 20*time.Second, plan.DueAt)
	require.False(t, plan.Delayed, "no handover has failed")

	tracker.HandOver(20*time.Second, c[0])
	require.Equal(t, 20*time.Second, tracker.Observe(21*time.Second, c)[0].DueAt, "the caller may have further keys")
	tracker.Interrupt(c[0])
	plan = tracker.Observe(22*time.Second, c)[0]
	require.Equal(t, 42*time.Second, plan.DueAt)
	require.True(t, plan.New && plan.Delayed)

	tracker.Observe(23*time.Second, nil)
	require.True(t, tracker.Observe(time.Hour, c)[0].Delayed, "a restart resets nothing")
	tracker.Observe(time.Hour, nil)
	require.False(t, tracker.Observe(2*failback.MaxWait, c)[0].Delayed)
}

func TestCandidatesThatStartTogetherCauseOneHandover(t *testing.T) {
	low, high := failback.Candidate{Name: "a", Priority: 1}, failback.Candidate{Name: "b", Priority: 2}
	var l leader
	l.Observe(0, []failback.Candidate{low})
	l.now = 3 * time.Second
	name, _ := l.handOver(low, high)
	require.Equal(t, "b", name)

	// One that keeps restarting does not hold the other back for long.
	var tracker failback.Tracker
	var plans []failback.Plan
	for now := time.Duration(0); now <= 2*failback.MinWait; now += time.Second {
		if now%(7*time.Second) == 0 {
			tracker.Interrupt(high)
		}
		plans = tracker.Observe(now, []failback.Candidate{low, high})
	}
	require.Equal(t, failback.MinWait, plans[1].DueAt)
}

// The candidate fails whenever it leads, and nobody serves until the leader is back.
func TestFailingCandidateCostsAboutOnePercentOfADay(t *testing.T) {
	for _, outage := range []time.Duration{time.Second, 4 * time.Second, 10 * time.Second, 30 * time.Second, 64 * time.Second} {
		var l leader
		var lost time.Duration
		for l.wait(failback.Candidate{Name: "a", Priority: 1}, outage); l.now < 24*time.Hour; lost += outage {
			l.wait(failback.Candidate{Name: "a", Priority: 1}, outage)
		}
		require.Positive(t, lost)
		require.Less(t, lost.Hours()/24, 0.012, "outages of %v", outage)
	}
}

// Each leader has its own tracker, so the cost is highest if they take turns. The outages are those of a crash and of
// a lost host, with a start of a few seconds.
func TestFailingCandidateCostsAboutOnePercentWithSeveralLeaders(t *testing.T) {
	for _, outage := range []time.Duration{time.Second, 4 * time.Second, 10 * time.Second} {
		var leaders [4]leader
		var now, lost time.Duration
		for turn := 0; now < 24*time.Hour; turn++ {
			l := &leaders[turn%len(leaders)]
			l.now = now
			l.wait(failback.Candidate{Name: "a", Priority: 1}, outage)
			now, lost = l.now, lost+outage
		}
		require.Less(t, lost.Hours()/24, 0.012, "outages of %v", outage)
	}
}
