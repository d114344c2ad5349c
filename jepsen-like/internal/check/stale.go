package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// staleReads checks that every stale read returns a state that once existed.
//
// A stale read is served from one node's own state, so it may be arbitrarily old. But each part of its record
// must come from an operation that was called before the read returned.
func staleReads(s *subject, result *checkResult) {
	states := watchedStates(s)
	for _, key := range s.fullyRecordedKeys {
		g := s.grants[key]
		for _, op := range s.ops[key] {
			if op.Kind != history.GetStale || op.Outcome != history.OK {
				continue
			}
			result.Examined++
			problem := impossibleState(op, g, s.ops[key])
			if problem == "" {
				problem = wrongClock(op)
			}
			if problem == "" && states.lacks(op.Record) {
				problem = "a state that matches no event of a fully observed grant"
			}
			if problem != "" {
				text := fmt.Sprintf("a stale read returned %s: %s", problem, model.Describe(op))
				result.violation(opViolation(text, op))
			}
		}
	}
}

// impossibleState returns the part of op's record that cannot have existed, or "".
//
// ops are all operations on the key. g indexes, by epoch, those that took effect or may have.
func impossibleState(op history.Op, g *grants, ops []history.Op) string {
	r := op.Record
	if r.Epoch == 0 {
		return ""
	}
	if grant, known := g.granted[r.Epoch]; known && grant.Call > op.Return {
		return "an epoch that was granted later"
	}

	owner, shown := g.owner[r.Epoch]
	switch {
	case shown && owner != r.Owner:
		return fmt.Sprintf("epoch %d with an owner other than %q", r.Epoch, owner)
	case !g.mayBeGranted(r.Epoch, r.Owner):
		return "an epoch that its owner was not granted"
	case r.ForgottenAtEpoch > r.Epoch,
		r.ForgottenAtEpoch > 0 && !anyCalledBeforeReturn(g.forgets[r.ForgottenAtEpoch], op):
		return "a floor that was never set"
	case r.Evicted && !anyCalledBeforeReturn(g.evictions[r.Epoch], op):
		return "an eviction that was never requested"
	case !expiryPossible(op, g, ops):
		return "an expiry that no operation produced"
	default:
		return ""
	}
}

// expiryPossible reports whether the expiry that a stale read returned is possible. If the grant and all its renewals
// and releases have responses, it must be an expiry that some response shows. Otherwise it can be any.
func expiryPossible(read history.Op, g *grants, ops []history.Op) bool {
	epoch := read.Record.Epoch
	if _, known := g.granted[epoch]; !known {
		return true // the original expiry is unknown
	}
	for _, changes := range [][]history.Op{g.renewals[epoch], g.releases[epoch]} {
		for _, op := range changes {
			if indeterminate(op) {
				return true
			}
		}
	}
	for _, op := range ops {
		sameExpiry := op.Record.Epoch == epoch && op.Record.LeaseUntil.Millis() == read.Record.LeaseUntil.Millis()
		if hasFreshRecord(op) && sameExpiry && op.Call <= read.Return {
			return true
		}
	}
	return false
}

// wrongClock returns why a stale read's remaining time is not its expiry minus its clock, or "". Rounding may
// add 1 ms. The clock is that of one node, so it cannot be compared with other responses.
func wrongClock(read history.Op) string {
	if read.Now == 0 {
		return "" // the node has no clock reading
	}
	left := read.Record.LeaseUntil.Millis() - read.Now.Millis()
	remaining := (read.Remaining + roundingError - 1).Milliseconds() // rounded up
	endedEarly := remaining == 0 && left > 0
	mismatch := remaining > 0 && remaining != left && remaining != left+1
	if endedEarly || mismatch {
		return fmt.Sprintf("%d ms remaining, but its clock implies %d ms", remaining, left)
	}
	return ""
}

// grantStates holds every record that a grant has had, for the "fully observed" grants: those of which one watcher has
// received all events.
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

// lacks reports whether r's grant is fully observed and never had state r.
func (g grantStates) lacks(r lease.Record) bool {
	states := g[grantID{r.Key, r.Epoch}]
	r.LeaseUntil = lease.InstantFromMillis(r.LeaseUntil.Millis())
	return len(states) > 0 && !slices.ContainsFunc(states, func(seen lease.Record) bool { return matchesEvent(r, seen) })
}
