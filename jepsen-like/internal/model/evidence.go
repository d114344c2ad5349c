package model

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// evidence holds the facts about a key that are true in every order of its operations. [Check] gathers them first, to
// shorten its search for a valid order.
//
// For example, an acquire by A has got no response, so the search would try granting it an epoch at every place in the
// order. But if some response shows that epoch 5 belongs to B, the search need not try giving 5 to A.
type evidence struct {
	epochs       map[uint64]*epochEvidence // has each epoch that a response shows
	highestEpoch uint64                    // the highest of those
	// floors has the values of ForgottenAtEpoch that responses show. Each is an epoch whose owner has erased its data.
	floors map[uint64]bool
	// provenGrants has the acquires that were rejected as lost. The store says that only to the retry of an
	// acquire that it has granted, so an earlier attempt must have succeeded.
	provenGrants map[acquireID]bool
	mayBeRetired bool // some operation tried to retire the key
}

// gatherEvidence collects the evidence in a key's operations and their responses.
func gatherEvidence(ops []history.Op, responses []*input) *evidence {
	ev := &evidence{
		epochs:       map[uint64]*epochEvidence{},
		floors:       map[uint64]bool{},
		provenGrants: map[acquireID]bool{},
		mayBeRetired: slices.ContainsFunc(ops, func(op history.Op) bool { return op.Kind.Op() == lease.OpRetire }),
	}
	byEpoch := map[uint64][]*input{}
	for _, in := range responses {
		record := in.op.Record
		byEpoch[record.Epoch] = append(byEpoch[record.Epoch], in)
		ev.floors[record.ForgottenAtEpoch] = true
		if in.op.Outcome == history.Lost && in.op.Kind == history.Acquire {
			ev.provenGrants[acquireIDOf(in.op)] = true
		}
	}
	for epoch, ofEpoch := range byEpoch {
		ev.epochs[epoch] = newEpochEvidence(ofEpoch)
		ev.highestEpoch = max(ev.highestEpoch, epoch)
	}
	return ev
}

// observedEpochs returns the epochs that the key is known to have had, sorted. A floor proves that its epoch existed.
func (ev *evidence) observedEpochs() []uint64 {
	epochs := slices.Concat(slices.Collect(maps.Keys(ev.epochs)), slices.Collect(maps.Keys(ev.floors)))
	slices.Sort(epochs)
	return epochs
}

// provesGranted reports whether op is an acquire that another response proves was granted.
func (ev *evidence) provesGranted(op history.Op) bool {
	return op.Kind == history.Acquire && ev.provenGrants[acquireIDOf(op)]
}

// responseCount counts the responses that show the lease of epoch, whether live or ended.
func (ev *evidence) responseCount(epoch uint64) int {
	if e := ev.epochs[epoch]; e != nil {
		return len(e.shown.liveExpiries) + len(e.shown.endedExpiries)
	}
	return 0
}

// liveExpiries returns the expiry in each response that shows the lease of epoch as live, sorted.
func (ev *evidence) liveExpiries(epoch uint64) []int64 {
	if e := ev.epochs[epoch]; e != nil {
		return e.shown.liveExpiries
	}
	return nil
}

// allowsGrant reports whether the search should try granting epoch to an acquire by owner that got no response.
func (ev *evidence) allowsGrant(epoch uint64, owner string) bool {
	if epoch == 0 || epoch > ev.highestEpoch {
		return false // no response follows such a grant, so the search need not try it
	}
	return ev.mayBeUnackedGrant(epoch, owner)
}

// mayBeUnackedGrant reports whether epoch can have gone to an acquire by owner that got no response.
func (ev *evidence) mayBeUnackedGrant(epoch uint64, owner string) bool {
	e := ev.epochs[epoch]
	if e == nil { // no response shows the epoch, so it may have been anybody's
		return true
	}
	// If the epoch's grant was acknowledged, it went to an acquire that did get a response.
	return !e.acked.grant && e.shown.owner == owner
}
