package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// clockProgress says how far the cluster clock had advanced at various harness times (real time since the run began).
// It can fall behind, because it pauses while there is no leader.
type clockProgress struct {
	samples         []clockSample // sorted by harness time
	runEnd          time.Duration // the end of the run
	lastStoredIndex uint64        // the log index of the stored history's last entry
}

// clockSample is a cluster time that the log had reached by a harness time.
type clockSample struct {
	clusterTime lease.Instant
	observedAt  time.Duration
}

// gatherClockProgress takes a sample from each response to a mutation, and from each watch event.
func gatherClockProgress(run history.Run) clockProgress {
	p := clockProgress{runEnd: run.Info.Length}
	for _, reading := range currentReadings(run.Ops) {
		if !reading.fromRead { // a read has the leader's clock, which may be ahead of the log
			p.samples = append(p.samples, clockSample{reading.low, reading.returned})
		}
		p.runEnd = max(p.runEnd, reading.returned)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			p.samples = append(p.samples, clockSample{w.At, w.When})
		}
		p.runEnd = max(p.runEnd, w.When)
	}
	for _, e := range run.Stored {
		p.lastStoredIndex = max(p.lastStoredIndex, e.Index)
	}
	slices.SortFunc(p.samples, func(a, b clockSample) int { return cmp.Compare(a.observedAt, b.observedAt) })
	return p
}

// firstReached returns the harness time at which the cluster clock was first seen at or past t, if it ever was.
func (p clockProgress) firstReached(t lease.Instant) (time.Duration, bool) {
	for _, sample := range p.samples {
		if sample.clusterTime >= t {
			return sample.observedAt, true
		}
	}
	return 0, false
}

// latestPromise returns the latest harness time until which a response can have promised grant's lease.
//
// For example, the lease expires at cluster time 50 s, and by harness time 8 s, the highest cluster time seen is 49 s.
// A response then may have said "1 s remains", which is a promise until harness time 9 s.
func (p clockProgress) latestPromise(grant *watchedGrant) time.Duration {
	var latest time.Duration
	reached := grant.extendedAt
	for _, sample := range p.samples {
		latest = max(latest, sample.observedAt+grant.expiry.Sub(reached))
		reached = max(reached, sample.clusterTime)
	}
	return max(latest, p.runEnd+grant.expiry.Sub(reached))
}
