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
// an operator may have retired the key since, which deletes its record.
func durability(s *subject, result *checkResult) {
	// Records is nil if the final read is missing. If that read found no keys, Records is empty but not nil.
	if s.run.Records == nil {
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
	compareFinalResponses(s, records, result)
}

// compareFinalResponses finds final records that lack a change which the cluster had acknowledged to a client.
func compareFinalResponses(s *subject, records map[string]lease.Record, result *checkResult) {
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

// missingFrom reports whether a key's final record lacks the effect of op, an acknowledged change. The final epoch is 0
// if the key has no record. g has the key's retirements and releases, including those without a response.
func missingFrom(final lease.Record, op history.Op, g *grants) bool {
	acked := op.Record // the record in the response to op
	epochsSince := epochsBetween(acked.Epoch, final)
	switch {
	case op.Kind.Op() == lease.OpRetire:
		// A retired key must have no record, or one from a later grant.
		return final.Epoch > 0 && final.Epoch <= acked.Epoch
	case g.retirements.possibleIn(epochsSince, endOfTime):
		// A later retirement may have deleted the record that op changed.
		return false
	case final.Epoch < acked.Epoch || final.ForgottenAtEpoch < acked.ForgottenAtEpoch:
		// Neither number may decrease.
		return true
	}

	// Within an epoch, only a release can make the expiry earlier.
	mayBeReleased := op.Kind == history.Release || len(g.releases[final.Epoch]) > 0
	expiresEarlier := final.LeaseUntil.Millis() < acked.LeaseUntil.Millis()
	return final.Epoch == acked.Epoch && expiresEarlier && !mayBeReleased
}

// compareFinalGrants finds final records that are older than a grant that a holder reported.
func compareFinalGrants(s *subject, records map[string]lease.Record, result *checkResult) {
	firstUsed := reportedGrantsByKey(s.run) // firstUsed[key][grant] is when a holder first used that grant
	for _, key := range slices.Sorted(maps.Keys(firstUsed)) {
		latest := slices.MaxFunc(slices.Collect(maps.Keys(firstUsed[key])), reportedGrant.compare)
		r := records[key]
		retired := r.Epoch == 0 && s.grants[key].retirements.possibleIn(epochsFrom(latest.epoch), endOfTime)
		if r.Epoch < latest.epoch && !retired {
			result.violation(Violation{
				Key:   key,
				From:  firstUsed[key][latest],
				Until: max(firstUsed[key][latest], s.run.Info.Length),
				Text: fmt.Sprintf(
					"%q held epoch %d, but the final record has epoch %d",
					latest.holder, latest.epoch, records[key].Epoch),
			})
		}
	}
}
