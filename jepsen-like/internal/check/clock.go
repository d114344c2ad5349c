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

// clock compares the cluster clock with the harness clock.
func clock(s *subject, f *checkResult) {
	readings := readingOf(s.run.Ops)
	logged := loggedReadings(s.run)
	f.Examined = len(readings) + len(logged)
	tooFast(readings, logged, s.options, f)
	backwards(readings, logged, f)
	for _, key := range s.keys {
		endsEarly(s, key, f)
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

func readingOf(ops []history.Op) []clockReading {
	var all []clockReading
	for _, op := range ops {
		switch by := op.Record.LeaseUntil.Add(-op.Remaining); {
		case !hasFreshRecord(op):
		case op.Now != 0:
			all = append(all, clockReading{Op: op, least: op.Now, most: op.Now})
		case op.Remaining > 0:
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
		all = append(all, clockReading{Op: history.Op{Key: key, Call: at, Return: at}, least: now, most: now, source: text})
	}
	for _, op := range run.Ops {
		if (op.Outcome == history.Held || op.Outcome == history.Lost) && op.Remaining == 0 && op.Record.Epoch > 0 {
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
	for _, b := range run.LocalViews {
		if now, known := granted[grantID{b.Key, b.Epoch}]; known {
			logged(b.Key, now, b.From, fmt.Sprintf("%q held from %v with epoch %d, granted at clock %d ms", b.Holder, brief(b.From), b.Epoch, now.Millis()))
		}
	}
	for _, w := range run.Writes {
		if now, known := granted[grantID{w.Key, w.Token}]; known {
			logged(w.Key, now, w.At, fmt.Sprintf("%q wrote at %v with epoch %d, granted at clock %d ms", w.Holder, brief(w.At), w.Token, now.Millis()))
		}
	}
	return all
}

func (t clockReading) called() time.Duration   { return t.Call }
func (t clockReading) returned() time.Duration { return t.Return }

// byTime returns the readings sorted by when.
func byTime(all []clockReading, when func(clockReading) time.Duration) []clockReading {
	return slices.SortedStableFunc(slices.Values(all), func(a, b clockReading) int { return cmp.Compare(when(a), when(b)) })
}

// tooFast finds two readings between which the cluster clock advanced more than real time, measured
// from the first call to the second return.
//
// A mutation's reading is in the log, and no later leader's clock is behind it, so it is comparable
// with every operation called before it returned. A read reports the leader's clock, whose lead
// over the log is lost in a failover, so it is comparable only with operations that returned before
// it was called.
func tooFast(all, logged []clockReading, o Options, f *checkResult) {
	var mutations, reads []clockReading
	for _, t := range byTime(slices.Concat(all, logged), clockReading.returned) {
		if t.Kind == history.Get {
			reads = append(reads, t)
		} else {
			mutations = append(mutations, t)
		}
	}
	fasterThanTime(byTime(all, clockReading.called), clockReading.called, mutations, clockReading.returned, o, f)
	fasterThanTime(byTime(all, clockReading.returned), clockReading.returned, byTime(reads, clockReading.called), clockReading.called, o, f)
}

// fasterThanTime compares each reading in later with the preceding readings in all. Only the one
// that was least ahead of real time matters.
func fasterThanTime(all []clockReading, earlier func(clockReading) time.Duration, later []clockReading, own func(clockReading) time.Duration, o Options, f *checkResult) {
	if len(all) == 0 {
		return
	}
	origin := all[0].least // keeps the numbers small
	ahead := func(now lease.Instant, at time.Duration) time.Duration {
		return now.Sub(origin) - time.Duration(float64(at)*(1+o.Rate))
	}
	first := all[0]
	for _, t := range later {
		for len(all) > 0 && earlier(all[0]) <= own(t) {
			if ahead(all[0].most, all[0].Call) < ahead(first.most, first.Call) {
				first = all[0]
			}
			all = all[1:]
		}
		if over := ahead(t.least, t.Return) - ahead(first.most, first.Call); over > rounding && earlier(first) <= own(t) {
			f.violation(opViolation(fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(t.least.Sub(first.most)), brief(t.Return-first.Call), brief(over), first, t), first.Op, t.Op))
			first = t // report each jump once
		}
	}
}

// backwards finds a response whose clock is behind that of a mutation or event, on any key, that
// was observed before the call.
func backwards(all, logged []clockReading, f *checkResult) {
	var latest clockReading
	returns := byTime(slices.Concat(all, logged), clockReading.returned)
	for _, t := range byTime(all, clockReading.called) {
		for len(returns) > 0 && returns[0].Return < t.Call {
			// A read reports the leader's clock, which can be lost in a failover.
			if returns[0].Kind != history.Get && returns[0].least > latest.least {
				latest = returns[0]
			}
			returns = returns[1:]
		}
		if t.most < latest.least {
			f.violation(opViolation(fmt.Sprintf("cluster clock decreased by %v: %s; then %s", latest.least.Sub(t.most), latest, t), latest.Op, t.Op))
		}
	}
}

// endsEarly finds a grant that was observed before the previous lease could have expired, although
// that lease was not released.
func endsEarly(s *subject, key string, f *checkResult) {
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
		if before, known := last[epoch]; extends(op) && (!known || op.Call+op.Remaining > before.Call+before.Remaining) {
			last[epoch] = op
		}
	}
	shown := slices.Sorted(maps.Keys(next))
	for i, epoch := range shown[:max(0, len(shown)-1)] {
		held, known := last[epoch]
		after := next[shown[i+1]]
		if !known || len(s.grants[key].releases[epoch]) > 0 {
			continue
		}
		least := time.Duration(float64(held.Remaining) / (1 + s.options.Rate))
		if early := held.Call + least - rounding - after.Return; early > 0 {
			f.violation(opViolation(fmt.Sprintf("a lease of %v expired %v early: %s; then %s", held.Remaining, brief(early), model.Describe(held), model.Describe(after)), held, after))
		}
	}
}

// extends reports whether op is a successful acquire or renewal.
func extends(op history.Op) bool {
	return op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew)
}
