package check

import (
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// This file uses watchers to check the evictions and retirements of keys that holders use. The linearizability checker
// skips those keys, because holders' requests are not recorded. But if one watcher has received all events of a grant,
// that grant is "fully observed": the record in any response must match one of those events.

// grantStates holds every record that each fully observed grant has had.
type grantStates map[grantID][]lease.Record

// watchedStates collects the record of each event, for the grants whose events are all known.
func watchedStates(s *subject) grantStates {
	all := grantStates{}
	summaries := watchedGrants(s, gatherClockProgress(s.run))
	for _, w := range s.run.Watched {
		g := grantID{w.Key, w.Epoch}
		if grant := summaries[g]; w.Mark == history.WatchEvent && grant != nil && grant.fullyObserved {
			all[g] = append(all[g], recordOf(w))
		}
	}
	return all
}

// rulesOut reports whether the events prove that r's grant never had state r.
func (g grantStates) rulesOut(r lease.Record) bool {
	states, fullyObserved := g[grantID{r.Key, r.Epoch}]
	if !fullyObserved {
		return false
	}
	r.LeaseUntil = protocol.InstantFromMillis(r.LeaseUntil.Millis()) // events have whole milliseconds
	return !slices.ContainsFunc(states, func(seen lease.Record) bool { return matchesEvent(r, seen) })
}

// matchesEvent reports whether r, a key's record, agrees with the record in the key's latest event (seen). They
// must be equal, except that an attached lease may expire later: its session extends it without an event.
func matchesEvent(r, seen lease.Record) bool {
	if seen.Session != 0 {
		seen.LeaseUntil = max(seen.LeaseUntil, r.LeaseUntil)
	}
	sameGrant := r.Key == seen.Key && r.Owner == seen.Owner && r.Epoch == seen.Epoch
	sameState := r.LeaseUntil == seen.LeaseUntil && r.ForgottenAtEpoch == seen.ForgottenAtEpoch &&
		r.Evicted == seen.Evicted
	return sameGrant && sameState
}

// checkAdminResults reports each response for a holder's key whose record the watchers' events rule out.
func checkAdminResults(s *subject, result *checkResult) {
	states := watchedStates(s)
	for _, op := range s.run.Ops {
		if !s.fullyRecorded(op.Key) && hasFreshRecord(op) && states.rulesOut(op.Record) {
			text := "an admin operation returned a state that no watcher received: " + model.Describe(op)
			result.violation(opViolation(text, op))
		}
	}
}
