package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// freshReads checks that a linearizable read reflects every change that was acknowledged before its call. For example,
// once an acquire has returned epoch 5, a read that begins later must not show epoch 4.
//
// It replays each key's operations in real time. A change enters the [acknowledgedState] when its response arrives, and
// a read is compared with that state when it is called.
func freshReads(s *subject, result *checkResult) {
	for _, key := range s.fullyRecordedKeys {
		acked := acknowledgedState{}
		replayInRealTime(s.ops[key], acked.addOp, func(op history.Op) {
			if op.Kind != history.Get || op.Outcome != history.OK {
				return
			}
			result.Examined++
			if what, change := acked.missedBy(op, s.grants[key]); what != "" {
				text := fmt.Sprintf("a read misses %s that was acknowledged %v before it began: %s; read: %s",
					what, brief(op.Call-change.Return), model.Describe(change), model.Describe(op))
				result.violation(opViolation(text, change, op))
			}
		})
	}
}

// acknowledgedState holds the acknowledged changes of a key that a later read must reflect.
//
// A field is the zero Op, with ID and epoch 0, if there is no such change.
type acknowledgedState struct {
	grant     history.Op // the change with the highest epoch
	extension history.Op // the change that gave that epoch its latest expiry
	release   history.Op // the change that ended that epoch
	// floor is the change with the highest floor. The floor, Record.ForgottenAtEpoch, is the epoch up to which an owner
	// has declared the key's data erased.
	floor history.Op
	// retired is the last retirement. To retire a key is to delete its record.
	retired history.Op
}

// addOp adds op if it is an acknowledged change. Responses can arrive out of order, so op may be older than
// what is already known.
func (acked *acknowledgedState) addOp(op history.Op) {
	r := op.Record
	precedesRetirement := r.Epoch <= acked.retired.Record.Epoch
	if !isAckedChange(op) || precedesRetirement {
		return
	}
	if op.Kind.Op() == lease.OpRetire { // discards all previous state
		*acked = acknowledgedState{retired: op}
		return
	}

	if r.Epoch > acked.grant.Record.Epoch {
		acked.grant = op
		acked.extension = op
		acked.release = history.Op{}
	}
	if r.ForgottenAtEpoch > acked.floor.Record.ForgottenAtEpoch {
		acked.floor = op
	}
	if r.Epoch < acked.grant.Record.Epoch {
		return
	}

	if op.Kind == history.Release || op.Kind == history.EvictNow {
		acked.release = op
	} else if r.LeaseUntil > acked.extension.Record.LeaseUntil {
		acked.extension = op
	}
}

// missedBy returns an acknowledged change that the read does not reflect, and a name for it. The name is "" if
// there is none. g has all operations that may have changed the key, even those without a response.
func (acked *acknowledgedState) missedBy(read history.Op, g *grants) (what string, change history.Op) {
	r := read.Record
	showsDeletedRecord := r.Epoch > 0 && r.Epoch <= acked.retired.Record.Epoch
	if showsDeletedRecord {
		return "a retirement", acked.retired
	}

	// If the key may have been retired since the grant, the read rightly lacks all earlier changes.
	sinceGrant := epochsBetween(acked.grant.Record.Epoch, r)
	if g.retirements.possibleIn(sinceGrant, read.Return) {
		return "", history.Op{}
	}
	if r.Epoch < acked.grant.Record.Epoch {
		return "a grant", acked.grant
	}

	if acked.floorIsMissedBy(read, sinceGrant, g) {
		return "a floor", acked.floor
	}
	if r.Epoch > acked.grant.Record.Epoch { // the release and the renewal belong to an older lease
		return "", history.Op{}
	}
	return acked.leaseChangeMissedBy(read, g)
}

// floorIsMissedBy reports whether read shows too low a floor. The floor outlasts grants, and only a RetireWithFloor
// discards it. If floor 3 and then epoch 5 were acknowledged, a read of epoch 5 without a floor is correct only after
// such a retirement at epoch 3 or 4.
func (acked *acknowledgedState) floorIsMissedBy(read history.Op, sinceGrant epochRange, g *grants) bool {
	floor := acked.floor.Record.ForgottenAtEpoch
	if read.Record.ForgottenAtEpoch >= floor {
		return false
	}
	sinceFloor := epochRange{from: floor, until: sinceGrant.until}
	return !g.retirements.mayDiscardFloor(sinceFloor, read.Return)
}

// leaseChangeMissedBy is the part of missedBy for a read that shows the lease of acked.grant.
func (acked *acknowledgedState) leaseChangeMissedBy(read history.Op, g *grants) (what string, change history.Op) {
	r := read.Record
	isReleased := acked.release.ID != 0
	if isReleased && read.Remaining > 0 {
		return "a release", acked.release
	}
	mayBeReleased := anyCalledBeforeReturn(g.releases[r.Epoch], read) // only a release can make the expiry earlier
	if !mayBeReleased && r.LeaseUntil < acked.extension.Record.LeaseUntil {
		return "a renewal", acked.extension
	}
	return "", history.Op{}
}
