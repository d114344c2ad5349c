package raftnet

import (
	"math"
	"time"
)

// flowLoads has the average load of each flow, and the recent peak of their sum. A load is the share of the
// leader's capacity that renewals use. [renewalLoad] adds to the averages, and a flow gets no new leases while
// the peak is over a limit.
//
// One flow must not saturate the cluster for the others, so there are two peaks. For example, with a limit of
// 0.6, flow a has a load of 0.7, and b of 0.1. For a, the heaviest, the peak is 0.8, which is over the limit.
// For all others, a counts as only half of the limit, so their peak is 0.3 + 0.1.
type flowLoads struct {
	window time.Duration      // the time constant with which the peaks fade
	flows  map[string]float64 // the average load of each flow

	peak       float64 // applies to the heaviest flow
	sharedPeak float64 // applies to the others
	heaviest   string  // the name of the flow that is blamed for the peak
}

// age raises the peaks to the current sum of the averages, and then lets everything fade for the elapsed time:
// the averages with the time constant loadWindow, and the peaks with l.window.
func (l *flowLoads) age(elapsed time.Duration, limit float64) {
	var total, heaviestLoad float64
	var heaviest string
	kept := decay(elapsed, loadWindow)
	for name, load := range l.flows {
		total += load
		if load > heaviestLoad {
			heaviestLoad, heaviest = load, name
		}
		const negligible = 1e-9
		l.flows[name] = load * kept
		if load*kept < negligible {
			delete(l.flows, name)
		}
	}

	// A peak remains after the flow that caused it has stopped. Another flow takes the blame only with a new
	// peak, or if it reaches the limit alone, and not for merely being the heaviest one left.
	if total >= l.peak || heaviestLoad >= limit {
		l.heaviest = heaviest
	}

	kept = decay(elapsed, l.window)
	l.peak = kept * max(l.peak, total)
	sharedTotal := total - heaviestLoad + min(heaviestLoad, limit/2)
	l.sharedPeak = kept * max(l.sharedPeak, sharedTotal)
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
