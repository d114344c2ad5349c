// Package plan divides a run's time budget into measurement windows, rounds, leader kills and a
// lease count. A plan is an estimate: the run stops at its deadline and reports what it skipped.
package plan

import (
	"fmt"
	"time"
)

// Full and Quick are the two lengths of a run.
const (
	Full  = 12*time.Minute + 30*time.Second
	Quick = 3 * time.Minute
)

// The durations in a full run. Other runs scale them.
const (
	warm, window      = 200 * time.Millisecond, 2 * time.Second
	warmUp, jvmWarmUp = 750 * time.Millisecond, 12 * time.Second
	settle            = 3 * time.Second
)

const (
	// overhead is the time that does not scale, such as for starting clusters.
	overhead = 100 * time.Second
	// killTime is enough to kill and restart one leader of each system.
	killTime = 10 * time.Second
	// rounds is the number of samples per median.
	rounds = 5
	// minWindow is the shortest useful window: CPU time has a resolution of 10 ms.
	minWindow = 100 * time.Millisecond
	// maxKills is how many leaders of each system are killed at most.
	maxKills = 20
	// fewLeases is for runs shorter than manyLeasesFrom.
	manyLeases, fewLeases = 100_000, 10_000
	manyLeasesFrom        = 8 * time.Minute
)

// Plan is how a run spends its time.
type Plan struct {
	// Rounds is the number of measurements per system and workload.
	Rounds int
	// WarmUp is the load on each system before its first measurement. ZooKeeper gets JVMWarmUp
	// instead, for JIT compilation.
	WarmUp, JVMWarmUp time.Duration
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

// New plans a run whose default phases fit into total. A run of fewer phases ends sooner.
func New(total time.Duration) (Plan, error) {
	scaled := func(d time.Duration) time.Duration {
		return time.Duration(float64(d) * float64(total-overhead) / float64(Full-overhead)).Round(time.Millisecond)
	}
	p := Plan{
		Rounds: rounds,
		WarmUp: scaled(warmUp), JVMWarmUp: scaled(jvmWarmUp),
		Warm: scaled(warm), Window: scaled(window),
		MaxKills: maxKills, KillsUntil: total - killTime,
		Leases: manyLeases, Settle: scaled(settle),
	}
	if total < manyLeasesFrom {
		p.Leases = fewLeases
	}
	if p.Window < minWindow {
		return Plan{}, fmt.Errorf("%v leaves less than %v per measurement; use %v or more", total, minWindow, Quick)
	}
	return p, nil
}
