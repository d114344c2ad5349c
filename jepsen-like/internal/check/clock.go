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
//
// Readings are rounded, so each is a range, from earliest to latest. They are of three kinds:
//
//   - A mutation's response has the time of its log entry. No later leader's clock is behind that.
//   - A read has the leader's clock, which may be ahead of the log. A new leader resumes from the log, so after
//     a failover the clock may be behind such a reading.
//   - A "logged" reading, such as a watch event, proves that the log had reached a time when it was observed.
//     It may have been delayed for any time, so a high value can prove a violation, but a low one cannot.
func clock(s *subject, result *checkResult) {
	readings := readingsOf(s.run.Ops)
	logged := loggedReadings(s.run)
	result.Examined = len(readings) + len(logged)
	checkRate(readings, logged, s.options, result)
	checkNeverDecreases(readings, logged, result)
	for _, key := range s.fullyRecordedKeys {
		checkNoEarlyExpiry(s, key, result)
	}
}

// roundingError is the error caused by millisecond precision.
const roundingError = time.Millisecond

// checkRate finds two readings between which the cluster clock advanced more than real time, measured from the
// first call to the second return. Which pairs it compares depends on the second reading:
//
//   - A mutation or a logged reading is compared with every operation that was called before it returned.
//   - A read is compared only with the operations that returned before it was called. An overlapping one may
//     have been served later, by a new leader whose clock is behind.
func checkRate(responses, logged []clockReading, o Options, result *checkResult) {
	var mutations, reads []clockReading
	for _, reading := range byTime(slices.Concat(responses, logged), clockReading.returned).readings {
		if reading.Kind == history.Get {
			reads = append(reads, reading)
		} else {
			mutations = append(mutations, reading)
		}
	}
	findExcessAdvance(byTime(responses, clockReading.called), byTime(mutations, clockReading.returned), o, result)
	findExcessAdvance(byTime(responses, clockReading.returned), byTime(reads, clockReading.called), o, result)
}

// findExcessAdvance compares each of later.readings with those of earlier.readings that precede it. A timeline is a
// sorted list of readings, and its when() returns the time by which it is sorted.
//
// The "lead" of a reading is its cluster time minus real time. In the example of [clock], A leads by at most
// 49.0 s, and B by at least 49.3 s. The lead of a correct clock never grows, so it is enough to compare with
// the smallest lead so far, the baseline.
func findExcessAdvance(earlier, later timeline, o Options, result *checkResult) {
	pending := earlier.readings
	if len(pending) == 0 {
		return
	}
	origin := pending[0].earliest // keeps the numbers small
	// Real time is scaled up by the drift that the options allow.
	lead := func(clusterTime lease.Instant, realTime time.Duration) time.Duration {
		return clusterTime.Sub(origin) - time.Duration(float64(realTime)*(1+o.Rate))
	}

	baseline := pending[0]
	for _, reading := range later.readings {
		// Update the baseline with the readings that precede this one.
		for len(pending) > 0 && earlier.when(pending[0]) <= later.when(reading) {
			if lead(pending[0].latest, pending[0].Call) < lead(baseline.latest, baseline.Call) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}

		// Give the cluster the benefit of the doubt: the least advance of its clock, in the most real time.
		excess := lead(reading.earliest, reading.Return) - lead(baseline.latest, baseline.Call)
		if excess > roundingError && earlier.when(baseline) <= later.when(reading) {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(reading.earliest.Sub(baseline.latest)), brief(reading.Return-baseline.Call), brief(excess),
				baseline, reading)
			result.violation(opViolation(text, baseline.Op, reading.Op))
			baseline = reading // report each jump once
		}
	}
}

// checkNeverDecreases finds a response whose clock is behind that of a mutation or event, on any key, that
// was observed before the call.
func checkNeverDecreases(responses, logged []clockReading, result *checkResult) {
	var highest clockReading // of the readings that returned before the current one was called
	returns := byTime(slices.Concat(responses, logged), clockReading.returned).readings
	for _, reading := range byTime(responses, clockReading.called).readings {
		for len(returns) > 0 && returns[0].Return < reading.Call {
			// A read reports the leader's clock, which can be lost in a failover.
			if returns[0].Kind != history.Get && returns[0].earliest > highest.earliest {
				highest = returns[0]
			}
			returns = returns[1:]
		}
		if reading.latest < highest.earliest {
			text := fmt.Sprintf("cluster clock decreased by %v: %s; then %s",
				highest.earliest.Sub(reading.latest), highest, reading)
			result.violation(opViolation(text, highest.Op, reading.Op))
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

	shownEpochs := slices.Sorted(maps.Keys(firstShown))
	for i := range len(shownEpochs) - 1 {
		epoch := shownEpochs[i]
		longest, known := longestLease[epoch]
		successor := firstShown[shownEpochs[i+1]]
		if !known || len(s.grants[key].releases[epoch]) > 0 {
			continue
		}

		// The lease began no earlier than the call. Even on the fastest clock that is allowed, it lasted this
		// long.
		shortestRealTime := time.Duration(float64(longest.Remaining) / (1 + s.options.Rate))
		if early := longest.Call + shortestRealTime - roundingError - successor.Return; early > 0 {
			text := fmt.Sprintf("a lease of %v expired %v early: %s; then %s",
				longest.Remaining, brief(early), model.Describe(longest), model.Describe(successor))
			result.violation(opViolation(text, longest, successor))
		}
	}
}

// extends reports whether op is a successful acquire or renewal.
func extends(op history.Op) bool {
	return op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew)
}
