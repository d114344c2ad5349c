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

// This file collects the observations of the cluster clock in a run, which [clock] compares.

// clockReading is an observation of the cluster clock. Responses are rounded to milliseconds, so its value is a
// range, from earliest to latest.
//
// The embedded Op has the harness times of the observation, in Call and Return. If the source is not an
// operation, only those two and the key are set.
type clockReading struct {
	history.Op
	earliest, latest lease.Instant
	source           string // description, if the source is not an operation
}

func (r clockReading) String() string {
	if r.source != "" {
		return r.source
	}
	return model.Describe(r.Op)
}

// readingsOf returns the clock readings in the responses to ops.
func readingsOf(ops []history.Op) []clockReading {
	var all []clockReading
	for _, op := range ops {
		if !hasFreshRecord(op) {
			continue
		}
		switch {
		case op.Now != 0:
			all = append(all, clockReading{Op: op, earliest: op.Now, latest: op.Now})
		case op.Remaining > 0:
			// A rejection has no clock, but implies one: if 700 ms remain until 6000, the clock is at 5300.
			implied := op.Record.LeaseUntil.Add(-op.Remaining)
			all = append(all, clockReading{Op: op, earliest: implied, latest: implied.Add(roundingError)})
		}
	}
	return all
}

// loggedReadings returns readings that are only lower limits. For example, if a watcher receives an event with
// the cluster time 50 s, the log has reached 50 s, but may have done so long ago.
//
// They come from rejections that show an ended lease, watch events, and grants that holders used.
func loggedReadings(run history.Run) []clockReading {
	var all []clockReading
	addReading := func(key string, clusterTime lease.Instant, at time.Duration, text string) {
		all = append(all, clockReading{
			Op:       history.Op{Key: key, Call: at, Return: at},
			earliest: clusterTime,
			latest:   clusterTime,
			source:   text,
		})
	}
	for _, op := range run.Ops {
		if isRejection(op) && op.Remaining == 0 && op.Record.Epoch > 0 {
			// No time remains, even after rounding up. So the log has reached the end of the lease.
			all = append(all, clockReading{Op: op, earliest: op.Record.LeaseUntil, latest: op.Record.LeaseUntil})
		}
	}

	// Each watch event is a reading. The events and the stored history also show when each epoch was granted.
	grantedAt := map[grantID]lease.Instant{}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			addReading(w.Key, w.At, w.When, w.Watcher+" received "+eventText(w))
		}
		if w.Event == lease.Acquired.String() {
			grantedAt[grantID{w.Key, w.Epoch}] = w.At
		}
	}

	for _, e := range run.Stored {
		if e.Op == lease.OpAcquire {
			grantedAt[grantID{e.Key, e.Epoch}] = e.At
		}
	}

	// When a holder uses an epoch, the log must have reached the time of its grant.
	for _, view := range run.LocalViews {
		if clusterTime, known := grantedAt[grantID{view.Key, view.Epoch}]; known {
			addReading(view.Key, clusterTime, view.From,
				fmt.Sprintf("%q held from %v with epoch %d, granted at clock %d ms",
					view.Holder, brief(view.From), view.Epoch, clusterTime.Millis()))
		}
	}

	for _, w := range run.Writes {
		if clusterTime, known := grantedAt[grantID{w.Key, w.Token}]; known {
			addReading(w.Key, clusterTime, w.At,
				fmt.Sprintf("%q wrote at %v with epoch %d, granted at clock %d ms",
					w.Holder, brief(w.At), w.Token, clusterTime.Millis()))
		}
	}
	return all
}

func (r clockReading) called() time.Duration   { return r.Call }
func (r clockReading) returned() time.Duration { return r.Return }

// timeline is a list of readings, sorted by the time of their calls or of their returns.
type timeline struct {
	readings []clockReading
	when     func(clockReading) time.Duration
}

// byTime sorts a copy of the readings by when.
func byTime(all []clockReading, when func(clockReading) time.Duration) timeline {
	sorted := slices.SortedStableFunc(slices.Values(all), func(a, b clockReading) int {
		return cmp.Compare(when(a), when(b))
	})
	return timeline{readings: sorted, when: when}
}
