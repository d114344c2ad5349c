// Package plan divides a run's time budget into measurement windows, rounds, leader kills and a
// lease count. A plan is an estimate: the run stops at its deadline and reports what it skipped.
package plan

import (
	"errors"
	"fmt"
	"time"
)

// Full and Quick are the two lengths of a run.
const (
	Full  = 10 * time.Minute
	Quick = 2 * time.Minute
)

// Fractions of the total time. The remainder is for starting clusters and preparing keys.
const (
	loadShare = 0.42
	// warmUpShare is for all systems before anything is measured.
	warmUpShare = 0.03
	// killsUntil is when the failover phase gives way to the memory phase.
	killsUntil = 0.79
	// settleShare is the idle time before each memory reading.
	settleShare = 0.005
	// warmShare is the part of a measurement before its window opens.
	warmShare = 0.18
)

const (
	// minRounds is the minimum number of samples per median.
	minRounds = 5
	// minWindow is the shortest useful window: CPU time has a resolution of 10 ms.
	minWindow = 100 * time.Millisecond
	// maxKills is how many leaders of each system are killed at most.
	maxKills = 40
	// fewLeases is for runs shorter than manyLeasesFrom.
	manyLeases, fewLeases = 100_000, 10_000
	manyLeasesFrom        = 5 * time.Minute
)

// Plan is how a run spends its time.
type Plan struct {
	Total time.Duration
	// Rounds is the number of measurements per system and workload.
	Rounds int
	// WarmUp is the total warm-up time of all systems, which the JVM needs for JIT compilation.
	WarmUp time.Duration
	// Warm and Window apply to each measurement.
	Warm, Window time.Duration
	// MaxKills limits the leader kills per system. KillsUntil is their deadline, from the start of
	// the run.
	MaxKills   int
	KillsUntil time.Duration
	// Leases is the number of leases in the memory phase.
	Leases int
	// Settle is how long a filled system is left alone before its memory is read.
	Settle time.Duration
}

// New plans a run with the given number of measurements per round. Count a long measurement as
// several.
func New(total time.Duration, measurements int) (Plan, error) {
	if measurements < 1 {
		return Plan{}, errors.New("plan a run: nothing to measure")
	}
	each := part(total, loadShare) / time.Duration(measurements*minRounds)
	p := Plan{
		Total:  total,
		Rounds: minRounds,
		Warm:   part(each, warmShare), Window: part(each, 1-warmShare),
		MaxKills: maxKills, KillsUntil: part(total, killsUntil),
		WarmUp: part(total, warmUpShare), Leases: manyLeases, Settle: part(total, settleShare),
	}
	if total < manyLeasesFrom {
		p.Leases = fewLeases
	}
	if p.Window < minWindow {
		return Plan{}, fmt.Errorf("plan a run: %v leaves %v for each of %d measurements, but the minimum is %v; increase --time", total, p.Window, measurements*minRounds, minWindow)
	}
	return p, nil
}

func part(whole time.Duration, share float64) time.Duration {
	return time.Duration(float64(whole) * share).Round(time.Millisecond)
}
