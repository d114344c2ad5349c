package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// clock compares the cluster clock, on which leases expire, with the harness clock, which stands for
// real time. The cluster clock may fall behind, but must never decrease or run too fast.
func clock(s *subject, result *checkResult) {
	readings := readingsOf(s.run.Ops)
	logged := loggedReadings(s.run)
	result.Examined = len(readings) + len(logged)
	tooFast(readings, logged, s.options, result)
	backwards(readings, logged, result)
	for _, key := range s.keys {
		endsEarly(s, key, result)
	}
}

// rounding is the error caused by millisecond precision.
const rounding = time.Millisecond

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

// tooFast finds two readings between which the cluster clock advanced more than real time, measured
// from the first call to the second return.
//
// A mutation's reading is in the log, and no later leader's clock is behind it, so it is comparable
// with every operation called before it returned. A read reports the leader's clock, whose lead
// over the log is lost in a failover, so it is comparable only with operations that returned before
// it was called.
func tooFast(all, logged []clockReading, o Options, result *checkResult) {
	var mutations, reads []clockReading
	for _, t := range byTime(slices.Concat(all, logged), clockReading.returned).readings {
		if t.Kind == history.Get {
			reads = append(reads, t)
		} else {
			mutations = append(mutations, t)
		}
	}
	fasterThanTime(byTime(all, clockReading.called), byTime(mutations, clockReading.returned), o, result)
	fasterThanTime(byTime(all, clockReading.returned), byTime(reads, clockReading.called), o, result)
}

// fasterThanTime compares each reading in later with the readings in earlier that precede it. Of
// those, only the baseline matters: the one that was least ahead of real time.
func fasterThanTime(earlier, later timeline, o Options, result *checkResult) {
	pending := earlier.readings
	if len(pending) == 0 {
		return
	}
	origin := pending[0].least // keeps the numbers small
	ahead := func(now lease.Instant, at time.Duration) time.Duration {
		return now.Sub(origin) - time.Duration(float64(at)*(1+o.Rate))
	}

	baseline := pending[0]
	for _, t := range later.readings {
		for len(pending) > 0 && earlier.when(pending[0]) <= later.when(t) {
			if ahead(pending[0].most, pending[0].Call) < ahead(baseline.most, baseline.Call) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}

		excess := ahead(t.least, t.Return) - ahead(baseline.most, baseline.Call)
		if excess > rounding && earlier.when(baseline) <= later.when(t) {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(t.least.Sub(baseline.most)), brief(t.Return-baseline.Call), brief(excess), baseline, t)
			result.violation(opViolation(text, baseline.Op, t.Op))
			baseline = t // report each jump once
		}
	}
}

// backwards finds a response whose clock is behind that of a mutation or event, on any key, that
// was observed before the call.
func backwards(all, logged []clockReading, result *checkResult) {
	var latest clockReading
	returns := byTime(slices.Concat(all, logged), clockReading.returned).readings
	for _, t := range byTime(all, clockReading.called).readings {
		for len(returns) > 0 && returns[0].Return < t.Call {
			// A read reports the leader's clock, which can be lost in a failover.
			if returns[0].Kind != history.Get && returns[0].least > latest.least {
				latest = returns[0]
			}
			returns = returns[1:]
		}
		if t.most < latest.least {
			text := fmt.Sprintf("cluster clock decreased by %v: %s; then %s", latest.least.Sub(t.most), latest, t)
			result.violation(opViolation(text, latest.Op, t.Op))
		}
	}
}

// endsEarly finds a grant that was observed before the previous lease could have expired, although
// that lease was not released.
func endsEarly(s *subject, key string, result *checkResult) {
	last := map[uint64]history.Op{} // the acquire or renewal of an epoch that lasts longest
	next := map[uint64]history.Op{} // the first response that shows an epoch
	for _, op := range s.ops[key] {
		if !hasFreshRecord(op) {
			continue
		}
		epoch := op.Record.Epoch
		if before, known := next[epoch]; !known || op.Return < before.Return {
			next[epoch] = op
		}
		before, known := last[epoch]
		lastsLonger := !known || op.Call+op.Remaining > before.Call+before.Remaining
		if extends(op) && lastsLonger {
			last[epoch] = op
		}
	}

	shown := slices.Sorted(maps.Keys(next))
	for i := range len(shown) - 1 {
		epoch := shown[i]
		held, known := last[epoch]
		after := next[shown[i+1]]
		if !known || len(s.grants[key].releases[epoch]) > 0 {
			continue
		}
		least := time.Duration(float64(held.Remaining) / (1 + s.options.Rate))
		if early := held.Call + least - rounding - after.Return; early > 0 {
			text := fmt.Sprintf("a lease of %v expired %v early: %s; then %s",
				held.Remaining, brief(early), model.Describe(held), model.Describe(after))
			result.violation(opViolation(text, held, after))
		}
	}
}

// extends reports whether op is a successful acquire or renewal.
func extends(op history.Op) bool {
	return op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew)
}
