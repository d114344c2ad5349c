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
// A is the "start" of that interval, and B its "end". Any reading in all can be an end. A start must be in current: the
// readings that were taken between their operation's call and return. Other readings, such as those of watch events,
// may be outdated, and an outdated start would exaggerate the advance.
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

	// Check the ends that are timestamps of log entries. A failover never takes those back, so such an end is
	// comparable with a start even if their operations overlap.
	rateSweep{
		starts:   inCallOrder(current),
		ends:     fromLog,
		precedes: func(start, end clockReading) bool { return start.called <= end.returned },
	}.run(o.Rate, result)

	// Check the ends that come from reads. A read shows the leader's clock, which can be ahead of the log:
	//
	//  1. B reads 51.5 s from the leader, which then fails.
	//  2. The next leader resumes from the log, and serves A at 50.0 s.
	//
	// If A and B overlap, A could be mistaken for the earlier one, and the clock would seem to jump forward. So here
	// the start must have returned before the end was called.
	rateSweep{
		starts:   inReturnOrder(current),
		ends:     inCallOrder(fromReads),
		precedes: func(start, end clockReading) bool { return start.returned <= end.called },
	}.run(o.Rate, result)
}

// offsetMeter measures the offset of a reading: its cluster time minus its real time. The clock is too fast exactly if
// the offset grows. With offsets, a sweep need not compare every pair of readings.
//
// An offset is known only as a range. The cluster time is rounded, so it lies between low and high, and the real time
// lies between called and returned. In the example of [checkRate], the offset has grown by at least 0.3 s:
//
//	maxOffset(A) = 50.0 s - 1.0 s = 49.0 s
//	minOffset(B) = 51.5 s - 2.2 s = 49.3 s
type offsetMeter struct {
	origin lease.Instant // keeps the numbers small
	drift  float64       // how much faster than real time the clock may run
}

func (m offsetMeter) minOffset(r clockReading) time.Duration { return m.offset(r.low, r.returned) }
func (m offsetMeter) maxOffset(r clockReading) time.Duration { return m.offset(r.high, r.called) }

func (m offsetMeter) offset(clusterTime lease.Instant, realTime time.Duration) time.Duration {
	return clusterTime.Sub(m.origin) - time.Duration(float64(realTime)*(1+m.drift))
}

// rateSweep checks every interval from one of starts to one of ends, provided that the start precedes the end.
type rateSweep struct {
	starts, ends []clockReading // sorted so that each end is preceded by a growing prefix of starts
	precedes     func(start, end clockReading) bool
}

// run reports each end whose offset is higher than that of a preceding start. It is enough to compare the end with the
// baseline: the preceding start with the smallest offset.
func (s rateSweep) run(drift float64, result *checkResult) {
	pending := s.starts
	baseline := pending[0]
	meter := offsetMeter{origin: baseline.low, drift: drift}
	for _, end := range s.ends {
		for len(pending) > 0 && s.precedes(pending[0], end) {
			if meter.maxOffset(pending[0]) < meter.maxOffset(baseline) {
				baseline = pending[0]
			}
			pending = pending[1:]
		}
		if !s.precedes(baseline, end) { // possible for the first ends, and just after a violation
			continue
		}

		if excess := meter.minOffset(end) - meter.maxOffset(baseline); excess > roundingError {
			text := fmt.Sprintf("cluster clock advanced %v in at most %v of real time, %v too far: %s; and %s",
				brief(end.low.Sub(baseline.high)), brief(end.returned-baseline.called), brief(excess),
				baseline.describe(), end.describe())
			result.violation(clockViolation(text, baseline, end))
			baseline = end // report each jump once
		}
	}
}
