package check

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// checkRate finds two readings between which the cluster clock advanced more than real time. For example:
//
//	operation  called  returned  reading
//	A           1.0 s     1.1 s   50.0 s
//	B           2.0 s     2.2 s   51.5 s
//
// At most 1.2 s have passed between the two readings, but the clock has advanced by 1.5 s, so it is too fast.
// The first of the two must be current. The second may be any reading.
func checkRate(current, all []clockReading, o Options, result *checkResult) {
	if len(current) == 0 {
		return
	}
	var ofLog, ofReads []clockReading
	for _, reading := range inReturnOrder(all) {
		if reading.fromRead {
			ofReads = append(ofReads, reading)
		} else {
			ofLog = append(ofLog, reading)
		}
	}

	// A time in the log is compared with every operation that was called before it was observed.
	rateSweep{
		firsts:   inCallOrder(current),
		seconds:  ofLog,
		precedes: func(first, second clockReading) bool { return first.called <= second.returned },
	}.run(o.Rate, result)

	// A read is not compared with an operation that overlaps it. That may have been served later, by a new leader whose
	// clock is behind.
	rateSweep{
		firsts:   inReturnOrder(current),
		seconds:  inCallOrder(ofReads),
		precedes: func(first, second clockReading) bool { return first.returned <= second.called },
	}.run(o.Rate, result)
}

// leadMeter measures the "lead" of a reading: its cluster time minus real time. In the example above, A leads by at
// most 49.0 s, and B by at least 49.3 s. The lead of a correct clock never grows.
type leadMeter struct {
	origin lease.Instant // keeps the numbers small
	drift  float64       // how much faster than real time the clock may run
}

func (m leadMeter) minLead(r clockReading) time.Duration { return m.lead(r.low, r.returned) }
func (m leadMeter) maxLead(r clockReading) time.Duration { return m.lead(r.high, r.called) }

func (m leadMeter) lead(clusterTime lease.Instant, realTime time.Duration) time.Duration {
	return clusterTime.Sub(m.origin) - time.Duration(float64(realTime)*(1+m.drift))
}

// rateSweep compares each of seconds with those of firsts that precede it.
type rateSweep struct {
	firsts, seconds []clockReading // each sorted by the time that precedes uses
	precedes        func(first, second clockReading) bool
}

// run needs only one pass, because it is enough to compare with the smallest lead so far, the baseline.
func (s rateSweep) run(drift float64, result *checkResult) {
	pending := s.firsts
	baseline := pending[0]
	meter := leadMeter{origin: baseline.low, drift: drift}
	for _, reading := range s.seconds {
		for len(pending) > 0 && s.precedes(pending[0], reading) {
			if meter.maxLead(pending[0]) < meter.maxLead(baseline) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}
		if !s.precedes(baseline, reading) { // possible at the start, and just after a violation
			continue
		}

		if excess := meter.minLead(reading) - meter.maxLead(baseline); excess > roundingError {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(reading.low.Sub(baseline.high)), brief(reading.returned-baseline.called), brief(excess),
				baseline.describe(), reading.describe())
			result.violation(clockViolation(text, baseline, reading))
			baseline = reading // report each jump once
		}
	}
}
