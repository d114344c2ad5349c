package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// freshReads checks that a linearizable read reflects every change that was acknowledged before its call. It
// replays each key's operations, and adds a change to an [acknowledgedState] when its response arrives.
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
	grant     history.Op // has the highest epoch
	floor     history.Op // has the highest floor, the epoch up to which the key's data counts as erased
	extension history.Op // has the latest expiry of the highest epoch
	release   history.Op // released the highest epoch
	retired   history.Op // is the last retirement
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

	// A retirement deletes the record, so a later read rightly lacks the earlier changes. Suppose that floor 3 and then
	// epoch 5 were acknowledged:
	//
	//	the read finds           which is correct after
	//	no record                any retirement at epoch 5 or later (sinceGrant)
	//	epoch 5 without a floor  a RetireWithFloor at epoch 3 or 4 (sinceFloor)
	sinceGrant := epochsBetween(acked.grant.Record.Epoch, r)
	sinceFloor := epochRange{from: acked.floor.Record.ForgottenAtEpoch, until: sinceGrant.until}
	floorDecreased := r.ForgottenAtEpoch < acked.floor.Record.ForgottenAtEpoch
	switch {
	case r.Epoch > 0 && r.Epoch <= acked.retired.Record.Epoch:
		return "a retirement", acked.retired
	case g.retirements.possibleIn(sinceGrant, read.Return):
		return "", history.Op{}
	case r.Epoch < acked.grant.Record.Epoch:
		return "a grant", acked.grant
	case floorDecreased && !g.retirements.mayDiscardFloor(sinceFloor, read.Return):
		return "a floor", acked.floor
	case r.Epoch != acked.grant.Record.Epoch: // a newer grant has replaced the lease
		return "", history.Op{}
	case acked.release.ID != 0 && read.Remaining > 0:
		return "a release", acked.release
	case !anyCalledBeforeReturn(g.releases[r.Epoch], read) && r.LeaseUntil < acked.extension.Record.LeaseUntil:
		// Only a release can make the expiry earlier, and none was requested.
		return "a renewal", acked.extension
	default:
		return "", history.Op{}
	}
}
