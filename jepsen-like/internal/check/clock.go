package check

import (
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
//
// It works on "readings" of the cluster clock. A reading in a response was taken at some time between the call
// and the return. For example:
//
//	operation  called  returned  reading
//	A           1.0 s     1.1 s   50.0 s
//	B           2.0 s     2.2 s   51.5 s
//
// At most 1.2 s have passed between the two readings, but the clock has advanced by 1.5 s, so it is too fast.
func clock(s *subject, result *checkResult) {
	readings := readingsOf(s.run.Ops)
	logged := loggedReadings(s.run)
	result.Examined = len(readings) + len(logged)
	checkRate(readings, logged, s.options, result)
	checkNeverDecreases(readings, logged, result)
	for _, key := range s.keys {
		checkNoEarlyExpiry(s, key, result)
	}
}

// rounding is the error caused by millisecond precision.
const rounding = time.Millisecond

// checkRate finds two readings between which the cluster clock advanced more than real time, measured from the
// first call to the second return. Which pairs can be compared depends on the second reading:
//
//   - A mutation's reading is in the log, and no later leader's clock is behind it. It is compared with every
//     operation that was called before it returned.
//   - A read reports the leader's clock, whose lead over the log is lost in a failover. It is compared only
//     with the operations that returned before it was called.
func checkRate(all, logged []clockReading, o Options, result *checkResult) {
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
	// ahead returns the lead of a reading over the fastest clock that is allowed, at the real time at. The lead
	// of a correct clock never grows.
	ahead := func(now lease.Instant, at time.Duration) time.Duration {
		return now.Sub(origin) - time.Duration(float64(at)*(1+o.Rate))
	}

	baseline := pending[0]
	for _, t := range later.readings {
		// Update the baseline with the readings that precede t.
		for len(pending) > 0 && earlier.when(pending[0]) <= later.when(t) {
			if ahead(pending[0].most, pending[0].Call) < ahead(baseline.most, baseline.Call) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}

		// Give the cluster the benefit of the doubt: the least advance of its clock, in the most real time.
		excess := ahead(t.least, t.Return) - ahead(baseline.most, baseline.Call)
		if excess > rounding && earlier.when(baseline) <= later.when(t) {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(t.least.Sub(baseline.most)), brief(t.Return-baseline.Call), brief(excess), baseline, t)
			result.violation(opViolation(text, baseline.Op, t.Op))
			baseline = t // report each jump once
		}
	}
}

// checkNeverDecreases finds a response whose clock is behind that of a mutation or event, on any key, that
// was observed before the call.
func checkNeverDecreases(all, logged []clockReading, result *checkResult) {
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

// checkNoEarlyExpiry finds a grant that was observed before the previous lease could have expired, although
// that lease was not released.
func checkNoEarlyExpiry(s *subject, key string, result *checkResult) {
	longestLease := map[uint64]history.Op{} // the acquire or renewal of an epoch that lasts longest
	firstShown := map[uint64]history.Op{}   // the first response that shows an epoch
	for _, op := range s.ops[key] {
		if !hasFreshRecord(op) {
			continue
		}
		epoch := op.Record.Epoch
		if before, known := firstShown[epoch]; !known || op.Return < before.Return {
			firstShown[epoch] = op
		}
		before, known := longestLease[epoch]
		lastsLonger := !known || op.Call+op.Remaining > before.Call+before.Remaining
		if extends(op) && lastsLonger {
			longestLease[epoch] = op
		}
	}

	shown := slices.Sorted(maps.Keys(firstShown))
	for i := range len(shown) - 1 {
		epoch := shown[i]
		held, known := longestLease[epoch]
		successor := firstShown[shown[i+1]]
		if !known || len(s.grants[key].releases[epoch]) > 0 {
			continue
		}
		shortestRealTime := time.Duration(float64(held.Remaining) / (1 + s.options.Rate))
		if early := held.Call + shortestRealTime - rounding - successor.Return; early > 0 {
			text := fmt.Sprintf("a lease of %v expired %v early: %s; then %s",
				held.Remaining, brief(early), model.Describe(held), model.Describe(successor))
			result.violation(opViolation(text, held, successor))
		}
	}
}

// extends reports whether op is a successful acquire or renewal.
func extends(op history.Op) bool {
	return op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew)
}
