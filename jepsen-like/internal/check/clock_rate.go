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
//
// Such a pair is an interval with a start (A) and an end (B). The start must be a "current" reading: one that was taken
// between its operation's call and return. An outdated value, as a watch event can have, would exaggerate the advance.
// The end may be any reading.
func checkRate(current, all []clockReading, o Options, result *checkResult) {
	if len(current) == 0 {
		return
	}
	var fromLog, fromReads []clockReading
	for _, reading := range inReturnOrder(all) {
		if reading.fromRead {
			fromReads = append(fromReads, reading)
		} else {
			fromLog = append(fromLog, reading)
		}
	}

	// A timestamp from the raft log survives failovers, so it can end an interval even if the two operations overlap.
	rateSweep{
		starts:   inCallOrder(current),
		ends:     fromLog,
		precedes: func(start, end clockReading) bool { return start.called <= end.returned },
	}.run(o.Rate, result)

	// A read shows the leader's clock, which can be ahead of the log. Suppose that B reads 51.5 s, the leader fails,
	// and its successor resumes from the log and serves A at 50.0 s. If A and B overlap, that looks like a jump
	// forward. So a read can end an interval only if the start had returned before the read was called.
	rateSweep{
		starts:   inReturnOrder(current),
		ends:     inCallOrder(fromReads),
		precedes: func(start, end clockReading) bool { return start.returned <= end.called },
	}.run(o.Rate, result)
}

// offsetMeter measures the offset of a reading: cluster time minus real time. A correct clock's offset never grows.
//
// Both times are ranges: the cluster time is rounded, and lies between low and high, and the real time lies between
// called and returned. Above, A's offset is at most 50.0 - 1.0 = 49.0 s, and B's is at least 51.5 - 2.2 = 49.3 s.
type offsetMeter struct {
	origin lease.Instant // keeps the numbers small
	drift  float64       // how much faster than real time the clock may run
}

func (m offsetMeter) minOffset(r clockReading) time.Duration { return m.offset(r.low, r.returned) }
func (m offsetMeter) maxOffset(r clockReading) time.Duration { return m.offset(r.high, r.called) }

func (m offsetMeter) offset(clusterTime lease.Instant, realTime time.Duration) time.Duration {
	return clusterTime.Sub(m.origin) - time.Duration(float64(realTime)*(1+m.drift))
}

// rateSweep checks the intervals to each reading in ends from all the starts that precede it.
type rateSweep struct {
	starts, ends []clockReading // each sorted by the time that precedes uses
	precedes     func(start, end clockReading) bool
}

// run reports the ends whose offset has grown. It compares each only with the baseline: the preceding start with the
// smallest offset, which shows the most growth.
func (s rateSweep) run(drift float64, result *checkResult) {
	pending := s.starts
	baseline := pending[0]
	meter := offsetMeter{origin: baseline.low, drift: drift}
	for _, reading := range s.ends {
		for len(pending) > 0 && s.precedes(pending[0], reading) {
			if meter.maxOffset(pending[0]) < meter.maxOffset(baseline) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}
		if !s.precedes(baseline, reading) { // possible at the start, and just after a violation
			continue
		}

		if excess := meter.minOffset(reading) - meter.maxOffset(baseline); excess > roundingError {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(reading.low.Sub(baseline.high)), brief(reading.returned-baseline.called), brief(excess),
				baseline.describe(), reading.describe())
			result.violation(clockViolation(text, baseline, reading))
			baseline = reading // report each jump once
		}
	}
}
