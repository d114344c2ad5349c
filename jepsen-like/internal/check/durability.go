package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// durability checks that the cluster has lost nothing that it had confirmed. It compares the final records,
// which are read at the end of the run, with three witnesses: the grants that holders reported, the events that
// watchers received, and the responses to clients.
//
// For example, if a client was granted epoch 7, the key's final record must have at least that epoch, unless
// the key may have been retired since.
func durability(s *subject, result *checkResult) {
	if s.run.Records == nil { // empty but non-nil if all keys were retired
		if anyChanged(s.run.Ops) || len(s.run.LocalViews) > 0 {
			result.inconclusive("the run has no final records")
		}
		return
	}

	records := s.finalRecords()
	result.Examined = len(records)
	if duplicates := len(s.run.Records) - len(records); duplicates > 0 {
		result.violation(Violation{Text: fmt.Sprintf("%d keys have duplicate final records", duplicates)})
	}
	compareFinalGrants(s, records, result)
	compareFinalEvents(s, records, result)
	for _, key := range s.fullyRecordedKeys {
		for _, op := range s.ops[key] {
			if isAckedChange(op) && missingFrom(records[key], op, s.grants[key]) {
				final := records[key]
				text := fmt.Sprintf(
					"acknowledged, but lost: %s; the final record is epoch %d of %q until %d ms, floor %d",
					model.Describe(op), final.Epoch, final.Owner, final.LeaseUntil.Millis(), final.ForgottenAtEpoch)
				v := opViolation(text, op)
				v.Until = max(v.Until, s.run.Info.Length)
				result.violation(v)
				break // later changes are lost too
			}
		}
	}
}

// missingFrom reports whether the final record r lacks the effect of op, an acknowledged change. The epoch of r
// is 0 if the key has no record.
//
// g has the key's retirements and releases, including those without a response.
func missingFrom(r lease.Record, op history.Op, g *grants) bool {
	epochsSince := epochsBetween(op.Record.Epoch, r)
	switch {
	case op.Kind.Op() == lease.OpRetire:
		// A retired key must have no record, or one from a later grant.
		return r.Epoch > 0 && r.Epoch <= op.Record.Epoch
	case g.retirements.possibleIn(epochsSince, endOfTime):
		// A retirement may have deleted the record that op changed.
		return false
	case r.Epoch < op.Record.Epoch || r.ForgottenAtEpoch < op.Record.ForgottenAtEpoch:
		return true
	}

	// Within an epoch, only a release can make the expiry earlier.
	mayBeReleased := op.Kind == history.Release || len(g.releases[r.Epoch]) > 0
	expiresEarlier := r.LeaseUntil.Millis() < op.Record.LeaseUntil.Millis()
	return r.Epoch == op.Record.Epoch && expiresEarlier && !mayBeReleased
}

// compareFinalGrants finds final records that are older than a grant that a holder reported.
func compareFinalGrants(s *subject, records map[string]lease.Record, result *checkResult) {
	byKey := reportedGrantsByKey(s.run) // key, then grant, to the time of its first use
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		latest := slices.MaxFunc(slices.Collect(maps.Keys(byKey[key])), reportedGrant.compare)
		r := records[key]
		retired := r.Epoch == 0 && s.grants[key].retirements.possibleIn(epochsFrom(latest.epoch), endOfTime)
		if r.Epoch < latest.epoch && !retired {
			result.violation(Violation{
				Key:   key,
				From:  byKey[key][latest],
				Until: max(byKey[key][latest], s.run.Info.Length),
				Text: fmt.Sprintf(
					"%q held epoch %d, but the final record has epoch %d",
					latest.holder, latest.epoch, records[key].Epoch),
			})
		}
	}
}
