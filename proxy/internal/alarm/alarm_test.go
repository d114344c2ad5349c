package alarm_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/alarm"
)

func at(seconds float64) time.Time { return time.UnixMilli(1e12 + int64(seconds*1000)) }

func times(seconds ...float64) (t alarm.Times) {
	for _, s := range seconds {
		t = append(t, at(s).UnixMilli())
	}
	return t
}

func TestNextCall(t *testing.T) {
	failed := alarm.Calls{}
	for range 4 { // the last ends at 11, so the next follows at 19
		failed = failed.After(alarm.Call{Began: at(10), Ended: at(11), Before: times(5), After: times(5)})
	}
	done := failed.After(alarm.Call{Began: at(20), Ended: at(20), Before: times(5), After: times(30)})
	partly := failed.After(alarm.Call{Began: at(20), Ended: at(21), Before: times(5, 6), After: times(6)})
	worked := failed.After(alarm.Call{Began: at(20), Ended: at(20.2), Before: times(5), After: times(5), HasWorked: true})
	for name, test := range map[string]struct {
		calls alarm.Calls
		times alarm.Times
		now   float64
		want  time.Time
	}{
		"none":               {alarm.Calls{}, nil, 0, time.Time{}},
		"first":              {alarm.Calls{}, times(7, 9), 0, at(7)},
		"backoff":            {failed, times(5, 30), 12, at(19)},
		"later row":          {failed, times(5, 13), 12, at(13)},
		"row for the past":   {failed, times(1, 5), 12, at(10.1)},
		"stuck row deleted":  {failed, times(30), 12, at(30)},
		"all deleted":        {failed, nil, 12, time.Time{}},
		"clock set back":     {failed, times(5), 2, at(5)},
		"done":               {done, times(30), 20, at(30)},
		"set again for now":  {done, times(20), 20, at(20.1)},
		"other work":         {worked, times(5), 20.2, at(21)},
		"one row for a call": {partly, times(6), 21, at(21)},
	} {
		require.Equal(t, test.want, test.calls.Next(test.times, at(test.now)), name)
	}
	require.Equal(t, []int{4, 0, 0, 0}, []int{failed.Failures(), done.Failures(), partly.Failures(), worked.Failures()})
}

func TestBackoffAndTimeoutGrowButStayFinite(t *testing.T) {
	for _, first := range []time.Duration{3 * time.Second, time.Minute, 24 * time.Hour} {
		var c alarm.Calls
		for i := range 200 {
			require.Equal(t, max(first, min(first<<min(i, 10), 15*time.Minute)), c.Timeout(first))
			c = c.After(alarm.Call{Began: at(1), Ended: at(2), Before: times(0), After: times(0), TimedOut: true})
			require.Equal(t, min(time.Second<<min(i, 10), 5*time.Minute), c.Next(times(0), at(2)).Sub(at(2)))
		}
	}
}

func TestStartsBackOffAfterClosesThatAreNotClean(t *testing.T) {
	var repeated alarm.Calls
	for i := range 12 {
		var start time.Time
		repeated, start = repeated.AfterClose(alarm.Close{At: at(10), WokenAt: at(5)})
		require.Equal(t, min(time.Second<<i, 5*time.Minute), start.Sub(at(10)))
	}
	clean, start := repeated.AfterClose(alarm.Close{At: at(10), WokenAt: at(5), Planned: at(900)})
	require.Equal(t, at(900), start)
	done := repeated.After(alarm.Call{Began: at(6), Ended: at(6), Before: times(1)})
	failed := repeated.After(alarm.Call{Began: at(3), Ended: at(3), Before: times(1), After: times(1)})
	for name, test := range map[string]struct {
		calls   alarm.Calls
		wokenAt time.Time
		last    alarm.Times
		want    float64
	}{
		"due since before the start": {repeated, at(5), times(1), 310},
		"due since after the start":  {repeated, at(5), times(9), 11},
		"due during the backoff":     {repeated, at(5), times(40), 40},
		"due after the backoff":      {repeated, at(5), times(900), 310},
		"started by a request":       {repeated, time.Time{}, nil, 11},
		"after a clean close":        {clean, at(5), nil, 11},
		"after a success":            {done, at(5), nil, 11},
		"after a failure":            {failed, at(5), times(1), 310},
	} {
		_, start := test.calls.AfterClose(alarm.Close{At: at(10), WokenAt: test.wokenAt, Last: test.last})
		require.Equal(t, at(test.want), start, name)
	}
}

// However reminders, checks and releases interleave, a tenant is checked by the time that was asked for, and only once
// at a time.
func TestQueueLosesNoReminder(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var q alarm.Queue
		now, owed, checking := at(0), map[string]time.Time{}, []string{}
		owe := func(key string, by time.Time) {
			if earlier, found := owed[key]; !found || by.Before(earlier) {
				owed[key] = by
			}
		}
		isOwned := map[string]time.Time{} // until the queue may forget it
		for range 300 {
			key, later := fmt.Sprint(random.IntN(6)), now.Add(time.Duration(random.IntN(900))*time.Second)
			switch random.IntN(4) {
			case 0:
				q.Remind(alarm.Reminder{Key: key, At: later}, now)
				owe(key, later)
				delete(isOwned, key)
			case 1:
				q.Released(key, now)
				if now.Before(isOwned[key]) || slices.Contains(checking, key) {
					owe(key, now)
				}
				delete(isOwned, key)
			case 2:
				if len(checking) == 0 {
					continue
				}
				key, checking = checking[0], checking[1:]
				o := []alarm.Outcome{{}, {Owned: true}, {Later: later}}[random.IntN(3)]
				if _, isOwed := owed[key]; o.Owned && !isOwed {
					isOwned[key] = now.Add(alarm.Horizon)
				} else if !o.Later.IsZero() {
					owe(key, later)
				}
				q.End(key, o, now)
			case 3:
				now = now.Add(time.Duration(random.IntN(200)) * time.Second)
			}
			for key, _ := q.Begin(now); key != ""; key, _ = q.Begin(now) {
				require.NotContains(t, checking, key)
				require.Contains(t, owed, key, "nobody has asked for it")
				checking = append(checking, key)
				delete(owed, key)
			}
			for key, by := range owed {
				require.True(t, by.After(now) || slices.Contains(checking, key), "seed %d", seed)
			}
		}
	}
}

func TestQueueBacksOffAfterAFailureAndStaysOverdue(t *testing.T) {
	var q alarm.Queue
	now := at(0)
	q.Remind(alarm.Reminder{Key: "k", At: now}, now)
	for i := range 12 {
		key, _ := q.Begin(now)
		require.Equal(t, "k", key)
		q.End(key, alarm.Outcome{Failed: true}, now)
		q.Remind(alarm.Reminder{Key: "k", At: at(0)}, now)
		_, retryAt := q.Begin(now)
		require.Equal(t, min(time.Second<<i, 5*time.Minute), retryAt.Sub(now))
		require.Equal(t, at(0), q.FirstDue())
		now = retryAt
	}
	q.Begin(now)
	q.End("k", alarm.Outcome{Owned: true}, now)
	require.Zero(t, q.FirstDue())
}

func TestQueueIsBoundedAndPrefersNearAlarms(t *testing.T) {
	var q alarm.Queue
	far := at(0).Add(alarm.Horizon + time.Second)
	for i := range alarm.MaxQueued {
		q.Remind(alarm.Reminder{Key: fmt.Sprint("far", i), At: far}, at(0))
	}
	for i := range alarm.MaxQueued/2 + 1 {
		q.Remind(alarm.Reminder{Key: fmt.Sprint("near", i), At: at(1)}, at(0))
	}
	for _, now := range []time.Time{at(1), far} {
		count := 0
		for key, _ := q.Begin(now); key != ""; key, _ = q.Begin(now) {
			count++
		}
		require.Equal(t, alarm.MaxQueued/2, count)
	}
}
