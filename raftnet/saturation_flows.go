package raftnet

import (
	"math"
	"time"
)

// flowLoads decides which clients ("flows") get no new leases when the leader is overloaded. A flow's load is the share
// of the leader's capacity that its renewals use, as a moving average to which [renewalLoad] adds. New leases are
// rejected while the recent peak of the total load is over a limit.
//
// One heavy flow must not lock out all others. So for the others, the heaviest flow counts as at most half of the
// limit. For example, with a limit of 0.6:
//
//	flow   own load   total that applies   new leases
//	a      0.7        0.7 + 0.1 = 0.8      rejected
//	b      0.1        0.3 + 0.1 = 0.4      granted
type flowLoads struct {
	window time.Duration      // the time constant with which the peaks fade
	flows  map[string]float64 // the average load of each flow

	peak       float64 // of the real total; applies to the heaviest flow
	sharedPeak float64 // of the total in which the heaviest flow is capped; applies to the others
	heaviest   string  // the name of the flow that is blamed for the peak
}

// age updates the peaks from the current loads, and lets the loads and the peaks fade for the elapsed time.
func (l *flowLoads) age(elapsed time.Duration, limit float64) {
	// Sum the loads and find the heaviest, before they fade.
	var total, heaviestLoad float64
	var heaviest string
	loadKept := decay(elapsed, loadWindow)
	for name, load := range l.flows {
		total += load
		if load > heaviestLoad {
			heaviestLoad, heaviest = load, name
		}
		const negligible = 1e-9
		l.flows[name] = load * loadKept
		if load*loadKept < negligible {
			delete(l.flows, name)
		}
	}

	// Suppose that flow a causes a peak and stops. Flow b is then the heaviest, but has not caused that peak. So b
	// takes the blame only if there is a new peak, or if b reaches the limit alone.
	if total >= l.peak || heaviestLoad >= limit {
		l.heaviest = heaviest
	}

	peakKept := decay(elapsed, l.window)
	l.peak = peakKept * max(l.peak, total)
	sharedTotal := total - heaviestLoad + min(heaviestLoad, limit/2)
	l.sharedPeak = peakKept * max(l.sharedPeak, sharedTotal)
}

// peakFor returns the peak that applies to a flow.
func (l *flowLoads) peakFor(name string) float64 {
	if name == l.heaviest {
		return l.peak
	}
	return l.sharedPeak
}

// decay returns the fraction of a value that remains after elapsed, if it fades exponentially with the time
// constant window.
func decay(elapsed, window time.Duration) float64 {
	return math.Exp(-float64(elapsed) / float64(window))
}
