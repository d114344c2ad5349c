package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// This file collects the readings of the cluster clock, on which leases expire. [clock] compares them with harness
// time, the real time since the run began, to check that the cluster clock never decreases or runs too fast.
//
// Each log entry carries a cluster time. "The log has reached 50 s" means that an entry with that time or a later one
// is committed, so no leader can go back before it.

// clockReading is an observation of the cluster clock.
type clockReading struct {
	low, high        lease.Instant // the observed cluster time, which rounding can turn into a range
	called, returned time.Duration // the harness times between which it was observed
	// fromRead is set if the reading comes from a Get. A Get shows the leader's running clock, which may be ahead of
	// the last log entry. A new leader resumes from the log, so it may validly show an earlier time.
	fromRead bool

	// These are for reports.
	key      string
	opID     int // 0 if the source is not an operation
	describe func() string
}

// opReading returns the reading of a response that shows clusterTime.
func opReading(op history.Op, clusterTime lease.Instant) clockReading {
	return clockReading{
		low:      clusterTime,
		high:     clusterTime,
		called:   op.Call,
		returned: op.Return,
		fromRead: op.Kind == history.Get,
		key:      op.Key,
		opID:     op.ID,
		describe: func() string { return model.Describe(op) },
	}
}

// instantReading returns a reading that was observed at a single harness time.
func instantReading(key string, clusterTime lease.Instant, harnessTime time.Duration, text string) clockReading {
	return clockReading{
		low:      clusterTime,
		high:     clusterTime,
		called:   harnessTime,
		returned: harnessTime,
		key:      key,
		describe: func() string { return text },
	}
}

// currentReadings returns the readings that show the clock as it was between an operation's call and its return.
func currentReadings(ops []history.Op) []clockReading {
	var all []clockReading
	for _, op := range ops {
		if !hasFreshRecord(op) {
			continue
		}
		switch {
		case op.Now != 0:
			all = append(all, opReading(op, op.Now))
		case op.Remaining > 0:
			// A rejection has no clock, but implies one: if 700 ms remain until 6000, the clock is at 5300.
			implied := opReading(op, op.Record.LeaseUntil.Add(-op.Remaining))
			implied.high = implied.low.Add(roundingError)
			all = append(all, implied)
		}
	}
	return all
}

// delayedReadings returns the readings that show a past value of the clock. For example, if a watcher receives an event
// with the cluster time 50 s, the log has reached 50 s, but may have done so long ago.
func delayedReadings(run history.Run) []clockReading {
	return slices.Concat(endedLeaseReadings(run.Ops), eventReadings(run.Watched), grantUseReadings(run))
}

// endedLeaseReadings returns a reading for each rejection that shows an ended lease. If the lease lasted until 50 s,
// the log has reached at least 50 s.
func endedLeaseReadings(ops []history.Op) []clockReading {
	var all []clockReading
	for _, op := range ops {
		if isRejection(op) && op.Remaining == 0 && op.Record.Epoch > 0 {
			all = append(all, opReading(op, op.Record.LeaseUntil))
		}
	}
	return all
}

func eventReadings(watched []history.Watched) []clockReading {
	var all []clockReading
	for _, w := range watched {
		if w.Mark == history.WatchEvent {
			all = append(all, instantReading(w.Key, w.At, w.When, w.Watcher+" received "+eventText(w)))
		}
	}
	return all
}

// grantUseReadings returns a reading for each time that a holder began to rely on a lease, or wrote under it. If that
// lease was granted at 50 s, the log had reached at least 50 s by then.
func grantUseReadings(run history.Run) []clockReading {
	var all []clockReading
	grantedAt := grantTimes(run)
	for _, view := range run.LocalViews {
		if clusterTime, known := grantedAt[grantID{view.Key, view.Epoch}]; known {
			text := fmt.Sprintf("%q held from %v with epoch %d, granted at clock %d ms",
				view.Holder, brief(view.From), view.Epoch, clusterTime.Millis())
			all = append(all, instantReading(view.Key, clusterTime, view.From, text))
		}
	}
	for _, write := range run.Writes {
		if clusterTime, known := grantedAt[grantID{write.Key, write.Token}]; known {
			text := fmt.Sprintf("%q wrote at %v with epoch %d, granted at clock %d ms",
				write.Holder, brief(write.At), write.Token, clusterTime.Millis())
			all = append(all, instantReading(write.Key, clusterTime, write.At, text))
		}
	}
	return all
}

// grantTimes returns the cluster time of each grant that was watched or stored.
func grantTimes(run history.Run) map[grantID]lease.Instant {
	grantedAt := map[grantID]lease.Instant{}
	for _, w := range run.Watched {
		if w.Event == lease.Acquired.String() {
			grantedAt[grantID{w.Key, w.Epoch}] = w.At
		}
	}
	for _, e := range run.Stored {
		if e.Op == lease.OpAcquire {
			grantedAt[grantID{e.Key, e.Epoch}] = e.At
		}
	}
	return grantedAt
}

func inCallOrder(readings []clockReading) []clockReading {
	return slices.SortedStableFunc(slices.Values(readings), func(a, b clockReading) int {
		return cmp.Compare(a.called, b.called)
	})
}

func inReturnOrder(readings []clockReading) []clockReading {
	return slices.SortedStableFunc(slices.Values(readings), func(a, b clockReading) int {
		return cmp.Compare(a.returned, b.returned)
	})
}

// clockViolation returns a violation that involves two readings.
func clockViolation(text string, a, b clockReading) Violation {
	v := Violation{Key: a.key, From: min(a.called, b.called), Until: max(a.returned, b.returned), Text: text}
	for _, id := range []int{a.opID, b.opID} {
		if id > 0 {
			v.Ops = append(v.Ops, id)
		}
	}
	return v
}
