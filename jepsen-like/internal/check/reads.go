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
	if !isAckedChange(op) || r.Epoch <= acked.retired.Record.Epoch {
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
	if r.Epoch > 0 && r.Epoch <= acked.retired.Record.Epoch { // the read shows a record that was deleted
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

	// The floor outlasts grants, and only a RetireWithFloor discards it. If floor 3 and then epoch 5 were acknowledged,
	// a read of epoch 5 without a floor is correct only after such a retirement at epoch 3 or 4.
	sinceFloor := epochRange{from: acked.floor.Record.ForgottenAtEpoch, until: sinceGrant.until}
	floorDecreased := r.ForgottenAtEpoch < acked.floor.Record.ForgottenAtEpoch
	if floorDecreased && !g.retirements.mayDiscardFloor(sinceFloor, read.Return) {
		return "a floor", acked.floor
	}

	// The release and the renewal matter only if the read shows their lease, and not a newer grant.
	if r.Epoch != acked.grant.Record.Epoch {
		return "", history.Op{}
	}
	if acked.release.ID != 0 && read.Remaining > 0 {
		return "a release", acked.release
	}
	mayBeReleased := anyCalledBeforeReturn(g.releases[r.Epoch], read) // only a release can make the expiry earlier
	if !mayBeReleased && r.LeaseUntil < acked.extension.Record.LeaseUntil {
		return "a renewal", acked.extension
	}
	return "", history.Op{}
}
