package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// freshReads compares each linearizable read with the changes acknowledged before its call.
func freshReads(s *subject, result *checkResult) {
	for _, key := range s.keys {
		b := acknowledgedState{}
		inOrder(s.ops[key], b.addOp, func(op history.Op) {
			if op.Kind != history.Get || op.Outcome != history.OK {
				return
			}
			result.Examined++
			if what, change := b.missedBy(op, s.grants[key]); what != "" {
				text := fmt.Sprintf("a read misses %s that was acknowledged %v before it began: %s; read: %s",
					what, brief(op.Call-change.Return), model.Describe(change), model.Describe(op))
				result.violation(opViolation(text, change, op))
			}
		})
	}
}

// acknowledgedState holds the acknowledged changes of a key that a later read must reflect.
type acknowledgedState struct {
	grant   history.Op // has the highest epoch
	floor   history.Op // has the highest forgotten floor
	end     history.Op // has the latest expiry of that epoch
	release history.Op // released that epoch
	retired history.Op // is the last retirement
}

func (b *acknowledgedState) addOp(op history.Op) {
	r := op.Record
	if !changed(op) || r.Epoch <= b.retired.Record.Epoch {
		return
	}
	if op.Kind.Op() == lease.OpRetire { // discards all previous state
		*b = acknowledgedState{retired: op}
		return
	}

	if r.Epoch > b.grant.Record.Epoch {
		b.grant = op
		b.end = op
		b.release = history.Op{}
	}
	if r.ForgottenAtEpoch > b.floor.Record.ForgottenAtEpoch {
		b.floor = op
	}
	if r.Epoch < b.grant.Record.Epoch {
		return
	}

	if op.Kind == history.Release || op.Kind == history.EvictNow {
		b.release = op
	} else if r.LeaseUntil > b.end.Record.LeaseUntil {
		b.end = op
	}
}

// missedBy returns an acknowledged change that read does not reflect, or "".
func (b *acknowledgedState) missedBy(read history.Op, g *grants) (what string, change history.Op) {
	r := read.Record
	gone := removalBefore(b.grant.Record.Epoch, r)
	// The floor may be older than the grant, and a retirement between them not yet acknowledged.
	floorGone := removal{b.floor.Record.ForgottenAtEpoch, gone.until}
	floorDecreased := r.ForgottenAtEpoch < b.floor.Record.ForgottenAtEpoch
	switch {
	case r.Epoch > 0 && r.Epoch <= b.retired.Record.Epoch:
		return "a retirement", b.retired
	case g.retired(gone, read.Return, anyRetire...):
		return "", change
	case r.Epoch < b.grant.Record.Epoch:
		return "a grant", b.grant
	case floorDecreased && !g.retired(floorGone, read.Return, history.RetireWithFloor):
		return "a floor", b.floor
	case r.Epoch != b.grant.Record.Epoch:
		return "", change
	case b.release.ID != 0 && read.Remaining > 0:
		return "a release", b.release
	case !calledBefore(g.releases[r.Epoch], read) && r.LeaseUntil < b.end.Record.LeaseUntil:
		return "a renewal", b.end
	default:
		return "", change
	}
}
