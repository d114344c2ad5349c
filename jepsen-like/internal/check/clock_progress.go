package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// clockProgress relates two clocks, so that [localViews] can tell whether a holder kept a lease beyond its expiry. A
// holder's actions are recorded in harness time, the real time since the run began. A lease expires in cluster time,
// which falls behind, because it pauses while there is no leader.
type clockProgress struct {
	samples         []clockSample // sorted by harness time
	runEnd          time.Duration // the end of the run
	lastStoredIndex uint64        // the log index of the stored history's last entry
}

// clockSample says that at the harness time observedAt, the Raft log had reached at least clusterTime.
type clockSample struct {
	clusterTime lease.Instant
	observedAt  time.Duration
}

// gatherClockProgress takes a sample from each response to a mutation, and from each watch event.
func gatherClockProgress(run history.Run) clockProgress {
	p := clockProgress{runEnd: run.Info.Length}
	for _, reading := range currentReadings(run.Ops) {
		// Skip reads. They show the leader's own clock, which runs ahead of the log between entries.
		if !reading.fromRead {
			p.samples = append(p.samples, clockSample{clusterTime: reading.low, observedAt: reading.returned})
		}
		p.runEnd = max(p.runEnd, reading.returned)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			p.samples = append(p.samples, clockSample{clusterTime: w.At, observedAt: w.When})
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

// latestPromise returns the latest harness time until which a holder can rightly consider grant's lease valid, given
// the remaining time that any response can have reported. It is for a lease whose expiry the run never reached.
//
// For example, the lease expires at cluster time 50 s. One sample shows cluster time 49 s, and the next sample is
// observed at harness time 8 s. A response between the two reported at most "1 s remains", at harness time 8 s at the
// latest. So it promised the lease until no later than 9 s. The result is the maximum over all such intervals.
func (p clockProgress) latestPromise(grant *watchedGrant) time.Duration {
	var latest time.Duration
	reached := grant.extendedAt // the highest cluster time so far, starting at the operation that set the expiry
	for _, sample := range p.samples {
		maxRemaining := grant.expiry.Sub(reached)
		latest = max(latest, sample.observedAt+maxRemaining)
		reached = max(reached, sample.clusterTime)
	}
	return max(latest, p.runEnd+grant.expiry.Sub(reached)) // the interval after the last sample
}
