package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// localViews finds holders that considered a lease valid for too long, even if no other holder took over. A "view" is
// the period in which a holder did so. It is measured in harness time, the real time since the run began, whereas
// leases expire in cluster time.
//
// Responses to holders are not recorded, so two limits are derived from watch events:
//
//   - A view must end before any watcher sees its lease end. This does not apply after an immediate eviction,
//     of which the holder may not know.
//   - A view must end before the cluster clock is seen to reach the lease's last expiry. That expiry is known
//     only if a watcher received all events of the grant.
func localViews(s *subject, result *checkResult) {
	progress := gatherClockProgress(s.run)
	summaries := watchedGrants(s, progress)
	fullyObserved := 0
	for _, view := range s.run.LocalViews {
		grant := summaries[grantID{view.Key, view.Epoch}]
		if grant == nil {
			continue
		}
		// endedBy is the harness time at which a watcher first saw the lease end, or 0 if none did.
		if grant.endedBy > 0 || grant.fullyObserved {
			result.Examined++
		}
		outlastsGrant := grant.endedBy > 0 && view.Until > grant.endedBy+roundingError
		if outlastsGrant && !s.grants[view.Key].evictedImmediately(view.Epoch, grant.endedBy) {
			result.violation(Violation{
				Key:   view.Key,
				From:  grant.endedBy,
				Until: view.Until,
				Text: fmt.Sprintf(
					"%q held until %v with epoch %d, but a watcher saw the lease end %v earlier",
					view.Holder, brief(view.Until), view.Epoch, brief(view.Until-grant.endedBy)),
			})
			continue
		}
		if !grant.fullyObserved {
			continue
		}
		fullyObserved++
		if limit := progress.latestEnd(grant.extendedAt, grant.expiry); view.Until > limit+roundingError {
			result.violation(Violation{
				Key:   view.Key,
				From:  limit,
				Until: view.Until,
				Text: fmt.Sprintf(
					"%q held until %v with epoch %d, %v longer than any response allows: the lease ended at clock %d ms",
					view.Holder, brief(view.Until), view.Epoch, brief(view.Until-limit), grant.expiry.Millis()),
			})
		}
	}
	result.note("%d with a fully observed lease", fullyObserved)
}

// clockProgress says how far the cluster clock had advanced at various harness times. It can fall behind real
// time, because it pauses while there is no leader.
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

// latestEnd returns the harness time by which a local view must end, for a lease that was last extended at the
// cluster time extendedAt, until expiry. Normally, that is when the cluster clock was first seen at or past
// expiry.
//
// If the run ended before that, the result is the latest end that a response can have promised: its harness time plus
// the time remaining. For example, the lease expires at cluster time 50 s, and by harness time 8 s, the highest cluster
// time seen is 49 s. A response then may have said "1 s remains", which allows a view until harness time 9 s.
func (p clockProgress) latestEnd(extendedAt, expiry lease.Instant) time.Duration {
	var latest time.Duration
	reached := extendedAt
	for _, sample := range p.samples {
		latest = max(latest, sample.observedAt+expiry.Sub(reached))
		if sample.clusterTime >= expiry {
			return sample.observedAt
		}
		reached = max(reached, sample.clusterTime)
	}
	return max(latest, p.runEnd+expiry.Sub(reached))
}
