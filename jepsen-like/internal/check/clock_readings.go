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

// clockReading is an observation of the cluster clock, between least and most, rounded down to
// milliseconds. For a rejection, it is the lease's expiry minus the remaining time.
type clockReading struct {
	history.Op
	least, most lease.Instant
	source      string // description, if the source is not an operation
}

func (t clockReading) String() string {
	if t.source != "" {
		return t.source
	}
	return model.Describe(t.Op)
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
			all = append(all, clockReading{Op: op, least: op.Now, most: op.Now})
		case op.Remaining > 0:
			by := op.Record.LeaseUntil.Add(-op.Remaining)
			all = append(all, clockReading{Op: op, least: by, most: by.Add(rounding)})
		}
	}
	return all
}

// loggedReadings returns readings that the log is known to have reached by some time, but not since when.
// They come from watch events, expiries in rejections, and grants that holders used.
func loggedReadings(run history.Run) []clockReading {
	var all []clockReading
	logged := func(key string, now lease.Instant, at time.Duration, text string) {
		all = append(all, clockReading{
			Op:     history.Op{Key: key, Call: at, Return: at},
			least:  now,
			most:   now,
			source: text,
		})
	}
	for _, op := range run.Ops {
		if isRejection(op) && op.Remaining == 0 && op.Record.Epoch > 0 {
			// Remaining is rounded up, so the lease has been released or has expired.
			all = append(all, clockReading{Op: op, least: op.Record.LeaseUntil, most: op.Record.LeaseUntil})
		}
	}

	// Each watch event is a reading. The events and the stored history also show when each epoch was granted.
	granted := map[grantID]lease.Instant{}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			logged(w.Key, w.At, w.When, w.Watcher+" received "+eventText(w))
		}
		if w.Event == lease.Acquired.String() {
			granted[grantID{w.Key, w.Epoch}] = w.At
		}
	}

	for _, e := range run.Stored {
		if e.Op == lease.OpAcquire {
			granted[grantID{e.Key, e.Epoch}] = e.At
		}
	}

	// When a holder uses an epoch, the log must have reached the time of its grant.
	for _, view := range run.LocalViews {
		if now, known := granted[grantID{view.Key, view.Epoch}]; known {
			logged(view.Key, now, view.From,
				fmt.Sprintf("%q held from %v with epoch %d, granted at clock %d ms",
					view.Holder, brief(view.From), view.Epoch, now.Millis()))
		}
	}

	for _, w := range run.Writes {
		if now, known := granted[grantID{w.Key, w.Token}]; known {
			logged(w.Key, now, w.At,
				fmt.Sprintf("%q wrote at %v with epoch %d, granted at clock %d ms",
					w.Holder, brief(w.At), w.Token, now.Millis()))
		}
	}
	return all
}

func (t clockReading) called() time.Duration   { return t.Call }
func (t clockReading) returned() time.Duration { return t.Return }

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
