package check

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// The check [takeover] fails a program that keeps writing after another holder has taken its key over. It counts the
// writes in "rounds", which are separate bursts, and allows maxLateRounds of them.
//
// A former owner that is killed soon after a takeover has had no time to exceed that limit, even if it is faulty. This
// file decides which lost leases have really tested the program, and so count as evidence.

// After a takeover, the former owner must run for at least minObserved, and until the new owners have made
// minObservedRounds rounds of writes.
const (
	minObserved       = time.Second
	minObservedRounds = 2 * maxLateRounds
)

// wasTested reports whether another holder took over from grant, and the former owner then ran for long enough to show
// whether it would keep writing.
func (k keyUse) wasTested(grant reportedGrant, run history.Run) bool {
	takenOverAt := k.takeoverOf(grant).byOther
	rounds := roundCounter{nextAt: takenOverAt}
	for _, w := range k.writes {
		if w.Token > grant.epoch && rounds.canStart(w.At) {
			rounds.start(w.At)
		}
		if rounds.count == minObservedRounds {
			observedUntil := max(w.At, takenOverAt+minObserved)
			return survived(run, grant.holder, k.firstUse[grant], observedUntil)
		}
	}
	return false
}

// survived reports whether the harness let a holder's process run throughout an interval. A process that exits by
// itself has stopped writing, which is what the check asks for.
func survived(run history.Run, holder string, from, until time.Duration) bool {
	return !slices.ContainsFunc(run.Events, func(e history.NodeEvent) bool {
		during := e.At >= from && e.At < until
		return e.Node == holder && e.Detail == history.StoppedByHarness && during
	})
}

// releasedGrants returns the grants that their holders gave up.
func releasedGrants(run history.Run) map[grantID]bool {
	released := map[grantID]bool{}
	for _, v := range run.LocalViews {
		if v.Released {
			released[grantID{v.Key, v.Epoch}] = true
		}
	}
	for _, w := range run.Watched {
		if w.Event == lease.Released.String() {
			released[grantID{w.Key, w.Epoch}] = true
		}
	}
	return released
}
