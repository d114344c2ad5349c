package check

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// localViews finds holders that considered a lease valid for too long, even if no other holder took over. A "view" is
// the period in which a holder considered one lease valid. Its times are harness times: real time since the run began.
//
// The harness does not record the responses to holders, so it learns when a lease ended from the events that its
// watchers received. A view must pass two checks:
//
//  1. It ends by the time that a watcher saw the lease end.
//  2. It ends by the time that the cluster clock reached the lease's expiry. This needs a "fully observed" lease, of
//     which one watcher received all events. Otherwise a missed renewal may have moved the expiry.
func localViews(s *subject, result *checkResult) {
	progress := gatherClockProgress(s.run)
	summaries := watchedGrants(s, progress)
	fullyObserved := 0
	for _, view := range s.run.LocalViews {
		grant := summaries[grantID{view.Key, view.Epoch}]
		if grant == nil { // no watcher received an event of this lease
			continue
		}
		if !grant.endWasSeen() && !grant.fullyObserved { // neither check applies
			continue
		}

		result.Examined++
		if outlastsSeenEnd(s, view, grant) {
			result.violation(seenEndViolation(view, grant.endSeenAt))
		} else if grant.fullyObserved {
			fullyObserved++
			if v, found := expiryViolation(view, grant, progress); found {
				result.violation(v)
			}
		}
	}
	result.note("%d with a fully observed lease", fullyObserved)
}

// outlastsSeenEnd reports whether view lasts beyond the time that a watcher saw its lease end. A lease that an operator
// ended with an immediate eviction is exempt, because its holder may not know of that.
func outlastsSeenEnd(s *subject, view history.LocalView, grant *watchedGrant) bool {
	outlasts := grant.endWasSeen() && view.Until > grant.endSeenAt+roundingError
	return outlasts && !s.grants[view.Key].evictedImmediately(view.Epoch, grant.endSeenAt)
}

func seenEndViolation(view history.LocalView, endSeenAt time.Duration) Violation {
	text := fmt.Sprintf("%q held until %v with epoch %d, but a watcher saw the lease end %v earlier",
		view.Holder, brief(view.Until), view.Epoch, brief(view.Until-endSeenAt))
	return Violation{Key: view.Key, From: endSeenAt, Until: view.Until, Text: text}
}

// expiryViolation returns a violation if view lasts beyond the expiry of its lease. progress converts cluster time to
// harness time.
func expiryViolation(view history.LocalView, grant *watchedGrant, progress clockProgress) (v Violation, found bool) {
	limit, reached := progress.firstReached(grant.expiry)
	if !reached {
		// The run ended before the expiry. Use the latest time until which any response can have promised the lease.
		limit = progress.latestPromise(grant)
	}
	if view.Until <= limit+roundingError {
		return Violation{}, false
	}
	text := fmt.Sprintf(
		"%q held until %v with epoch %d, %v longer than any response allows: the lease ended at clock %d ms",
		view.Holder, brief(view.Until), view.Epoch, brief(view.Until-limit), grant.expiry.Millis())
	return Violation{Key: view.Key, From: limit, Until: view.Until, Text: text}, true
}
