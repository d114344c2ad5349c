package check

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// localViews finds holders that considered a lease valid for too long, even if no other holder took over. A "view" is
// the period in which a holder did so. It is measured in harness time, the real time since the run began, whereas
// leases expire in cluster time.
//
// Responses to holders are not recorded, so the limits come from watch events. A grant is "fully observed" if one
// watcher received all its events. Only then is its last expiry known.
func localViews(s *subject, result *checkResult) {
	progress := gatherClockProgress(s.run)
	summaries := watchedGrants(s, progress)
	fullyObserved := 0
	for _, view := range s.run.LocalViews {
		grant := summaries[grantID{view.Key, view.Epoch}]
		if grant == nil {
			continue
		}
		switch {
		case outlastsSeenEnd(s, view, grant):
			result.Examined++
			result.violation(seenEndViolation(view, grant.endSeenAt))
		case grant.fullyObserved:
			result.Examined++
			fullyObserved++
			if v, found := expiryViolation(view, grant, progress); found {
				result.violation(v)
			}
		case grant.endWasSeen():
			result.Examined++ // it passed the only check that applies
		}
	}
	result.note("%d with a fully observed lease", fullyObserved)
}

// outlastsSeenEnd reports whether view continued after a watcher saw its lease end. An immediate eviction excuses that,
// because the holder may not know of it.
func outlastsSeenEnd(s *subject, view history.LocalView, grant *watchedGrant) bool {
	outlasts := grant.endWasSeen() && view.Until > grant.endSeenAt+roundingError
	return outlasts && !s.grants[view.Key].evictedImmediately(view.Epoch, grant.endSeenAt)
}

func seenEndViolation(view history.LocalView, endSeenAt time.Duration) Violation {
	text := fmt.Sprintf("%q held until %v with epoch %d, but a watcher saw the lease end %v earlier",
		view.Holder, brief(view.Until), view.Epoch, brief(view.Until-endSeenAt))
	return Violation{Key: view.Key, From: endSeenAt, Until: view.Until, Text: text}
}

// expiryViolation returns a violation if view continued after the cluster clock had reached the lease's last expiry.
func expiryViolation(view history.LocalView, grant *watchedGrant, progress clockProgress) (v Violation, found bool) {
	limit, reached := progress.firstReached(grant.expiry)
	if !reached { // the run ended first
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
