package model

import (
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// maxEffects is the most times that a retried operation is assumed to take effect without a response.
const maxEffects = 2

// pruner keeps the search small. An operation without a response is "indeterminate": it may have taken
// effect at any later time, or never, or several times if it was retried. Each possible effect multiplies the
// orders to try. So the search leaves out those that no response could depend on.
//
// For example, the release of epoch 4 times out, and that lease would have expired at 6000 ms. If epoch 5 was
// granted at 5500 ms, only the release can explain that, so it must be tried. If epoch 5 was granted at 7000
// ms, the expiry explains it just as well.
type pruner struct {
	evidence   *evidence // a summary of all responses
	firstEpoch uint64    // the lowest epoch that the key is assumed to have had
}

// observableEffects returns how many effects of op could make a difference to some response. Too low a result would
// reject a valid history.
func (p pruner) observableEffects(op history.Op) int {
	switch op.Kind {
	case history.Acquire:
		if p.evidence.provesGranted(op) { // a retry was rejected as lost, so an earlier attempt was granted
			return maxEffects
		}
		return p.observableGrants(op.Owner)
	case history.Renew:
		return p.observableRenewals(op)
	case history.Retire, history.RetireWithFloor:
		return 1
	default:
		if p.matters(op) {
			return 1
		}
		return 0
	}
}

// observableGrants counts, up to maxEffects, the epochs that may have been granted to owner without a response.
func (p pruner) observableGrants(owner string) int {
	count := 0
	for epoch := p.firstEpoch; epoch <= p.evidence.highestEpoch && count < maxEffects; epoch++ {
		if p.evidence.mayBeUnackedGrant(epoch, owner) {
			count++
		}
	}
	return count
}

// observableRenewals returns how many attempts of the renewal op to try. None is needed if acknowledged operations
// explain every expiry of its lease. Otherwise two may be: one that keeps the lease alive, and a later one that sets
// the expiry that a response shows.
func (p pruner) observableRenewals(op history.Op) int {
	e, seen := p.evidence.epochs[op.Epoch]
	if !seen || e.shown.owner != op.Owner || !e.hasUnexplainedExpiry {
		return 0
	}
	return maxEffects
}

// matters reports whether op, an indeterminate release, eviction or forget, may be needed to explain some response.
func (p pruner) matters(op history.Op) bool {
	e, seen := p.evidence.epochs[op.Epoch]
	if !seen {
		return p.mattersInUnseenEpoch(op)
	}
	switch op.Kind {
	case history.Evict:
		return e.hasUnexplainedEviction()
	case history.EvictNow:
		return e.hasUnexplainedEviction() || p.earlyEndMatters(op.Epoch)
	case history.Release:
		return e.shown.owner == op.Owner && p.earlyEndMatters(op.Epoch)
	case history.Forget: // later records show its epoch as their "floor"
		return e.shown.owner == op.Owner && !e.acked.forget && p.evidence.floors[op.Epoch]
	default:
		return false
	}
}

// mattersInUnseenEpoch is like matters, for an epoch that no response shows.
func (p pruner) mattersInUnseenEpoch(op history.Op) bool {
	switch op.Kind {
	case history.Release, history.EvictNow: // it may have freed the key for a later grant
		return op.Epoch <= p.evidence.highestEpoch
	case history.Forget: // it leaves a floor that later records show
		return p.evidence.floors[op.Epoch]
	default:
		return false
	}
}

// earlyEndMatters reports whether the search must try ending the lease of epoch before its expiry, with an
// indeterminate release or eviction.
func (p pruner) earlyEndMatters(epoch uint64) bool {
	e := p.evidence.epochs[epoch]
	if e.acked.end {
		return false // a lease ends only once
	}
	// Three things can depend on an early end: a retirement, which needs a free key, a response that shows the ended
	// lease, and the next grant.
	return p.evidence.mayBeRetired || e.mayShowRelease() || p.nextGrantMayPrecedeExpiry(epoch)
}

func (p pruner) nextGrantMayPrecedeExpiry(epoch uint64) bool {
	if next, seen := p.evidence.epochs[epoch+1]; seen && next.acked.grant {
		return next.acked.grantedAt < p.evidence.epochs[epoch].latestExpiry()
	}
	return epoch < p.evidence.highestEpoch // if there was a next grant, its time is unknown
}
