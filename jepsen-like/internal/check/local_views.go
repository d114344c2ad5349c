package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// localViews finds holders that considered a lease valid after it had ended, or for longer than any
// response allowed. That is a violation even if no other holder took over.
//
// Responses to holders are not recorded, so the limits come from watch events: when a grant had
// ended at the latest, and its expiry on the cluster clock. The last call plus the TTL is not a
// limit, because a retried acquire can return late, with the time remaining on a clock that has
// since fallen behind. After an immediate eviction, a holder may rely on the lease's previous
// expiry.
func localViews(s *subject, result *checkResult) {
	progress := gatherPace(s.run)
	ofGrants := watchedGrants(s, progress)
	bounded := 0
	for _, view := range s.run.LocalViews {
		grant := ofGrants[grantID{view.Key, view.Epoch}]
		if grant == nil {
			continue
		}
		if grant.endedBy > 0 || grant.fullyObserved {
			result.Examined++
		}
		outlastsGrant := grant.endedBy > 0 && view.Until > grant.endedBy+rounding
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
		bounded++
		if bound := progress.latestEnd(grant.last, grant.until); view.Until > bound+rounding {
			result.violation(Violation{
				Key:   view.Key,
				From:  bound,
				Until: view.Until,
				Text: fmt.Sprintf(
					"%q held until %v with epoch %d, %v longer than any response allows: the lease ended at clock %d ms",
					view.Holder, brief(view.Until), view.Epoch, brief(view.Until-bound), grant.until.Millis()),
			})
		}
	}
	result.note("%d with a fully observed lease", bounded)
}

// pace is the observed progress of the cluster clock.
type pace struct {
	samples   []clockSample // sorted by harness time
	ended     time.Duration // the end of the run
	lastIndex uint64        // of the stored history
}

// clockSample is a cluster time that the log had reached by a harness time.
type clockSample struct {
	instant lease.Instant
	by      time.Duration
}

func gatherPace(run history.Run) pace {
	p := pace{ended: run.Info.Length}
	for _, t := range readingsOf(run.Ops) {
		if t.Kind != history.Get { // a read's clock can be lost in a failover
			p.samples = append(p.samples, clockSample{t.least, t.Return})
		}
		p.ended = max(p.ended, t.Return)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			p.samples = append(p.samples, clockSample{w.At, w.When})
		}
		p.ended = max(p.ended, w.When)
	}
	for _, e := range run.Stored {
		p.lastIndex = max(p.lastIndex, e.Index)
	}
	slices.SortFunc(p.samples, func(a, b clockSample) int { return cmp.Compare(a.by, b.by) })
	return p
}

// latestEnd returns the latest harness time to which a response at or after cluster time from can
// extend a local view, for a lease that expires at until. That is when the clock was seen to reach
// until. If it never was, it is the maximum, over all response times, of the time remaining on the
// clock as observed by then.
func (p pace) latestEnd(from, until lease.Instant) time.Duration {
	var latest time.Duration
	now := from
	for _, t := range p.samples {
		latest = max(latest, t.by+until.Sub(now))
		if t.instant >= until {
			return t.by
		}
		now = max(now, t.instant)
	}
	return max(latest, p.ended+until.Sub(now))
}
