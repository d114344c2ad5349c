package model

import (
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// The checker searches for an order of a key's operations that explains all responses. An operation that got no
// response makes this search expensive: it may have taken effect at any later time, or never, or several times if it
// was retried. This file finds the effects that no response could depend on, so that the search can leave them out.
//
// For example, the release of epoch 4 times out, and that lease would have expired at 6000 ms:
//
//   - If epoch 5 was granted at 5500 ms, only the release can explain that, so the search must try it.
//   - If epoch 5 was granted at 7000 ms, the expiry explains it just as well, so the release is left out.

// maxEffects is the most times that a retried operation is assumed to take effect without a response.
const maxEffects = 2

// pruner decides which operations without a response the search must try. In its methods, op is such an operation.
type pruner struct {
	evidence   *evidence // a summary of all responses
	firstEpoch uint64    // the lowest epoch that the key is assumed to have had
}

// observableEffects returns how many times the search must let op take effect, from 0 to maxEffects. Too high a result
// only costs time, but too low a result would reject a valid history.
func (p pruner) observableEffects(op history.Op) int {
	switch op.Kind {
	case history.Acquire:
		if p.evidence.provesGranted(op) { // its retry was rejected as lost, which happens only after a grant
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

// observableRenewals returns how many attempts of the renewal op to try.
func (p pruner) observableRenewals(op history.Op) int {
	facts, seen := p.evidence.epochs[op.Epoch]
	switch {
	case !seen, facts.shown.owner != op.Owner: // no response shows the lease that op would renew
		return 0
	case !facts.hasUnexplainedExpiry: // acknowledged operations explain every expiry that responses show
		return 0
	default: // one attempt may keep the lease alive, and a later one set the expiry that a response shows
		return maxEffects
	}
}

// matters reports whether op, a release, an eviction or a forget, may be needed to explain some response.
func (p pruner) matters(op history.Op) bool {
	facts, seen := p.evidence.epochs[op.Epoch]
	if !seen {
		return p.mattersInUnseenEpoch(op)
	}
	byOwner := facts.shown.owner == op.Owner // a release or a forget by anyone else has no effect
	switch op.Kind {
	case history.Evict: // matters if a response shows the lease as evicted, but no eviction was acknowledged
		return facts.hasUnexplainedEviction()
	case history.EvictNow: // also ends the lease
		return facts.hasUnexplainedEviction() || p.earlyEndMatters(op.Epoch)
	case history.Release:
		return byOwner && p.earlyEndMatters(op.Epoch)
	case history.Forget:
		hasUnexplainedForget := p.isShownAsForgotten(op.Epoch) && !facts.acked.forget
		return byOwner && hasUnexplainedForget
	default:
		return false
	}
}

// isShownAsForgotten reports whether a response has a record whose ForgottenAtEpoch is epoch. Only a forget sets that.
func (p pruner) isShownAsForgotten(epoch uint64) bool { return p.evidence.floors[epoch] }

// mattersInUnseenEpoch is like matters, for an epoch that no response shows.
func (p pruner) mattersInUnseenEpoch(op history.Op) bool {
	switch op.Kind {
	case history.Release, history.EvictNow: // it may have freed the key for a later grant
		return op.Epoch <= p.evidence.highestEpoch
	case history.Forget:
		return p.isShownAsForgotten(op.Epoch)
	default:
		return false
	}
}

// earlyEndMatters reports whether the search must try ending the lease of epoch before its expiry, with a
// release or an eviction that got no response.
func (p pruner) earlyEndMatters(epoch uint64) bool {
	facts := p.evidence.epochs[epoch]
	switch {
	case facts.acked.end: // a response has acknowledged its end, and a lease ends only once
		return false
	case p.evidence.mayBeRetired: // a retire succeeds only if the key is free
		return true
	case facts.mayShowRelease(): // a response shows an expiry that a release may have set
		return true
	default:
		return p.nextGrantMayPrecedeExpiry(epoch)
	}
}

// nextGrantMayPrecedeExpiry reports whether epoch+1 may have been granted before the lease of epoch would have expired.
func (p pruner) nextGrantMayPrecedeExpiry(epoch uint64) bool {
	if next, seen := p.evidence.epochs[epoch+1]; seen && next.acked.grant {
		return next.acked.grantedAt < p.evidence.epochs[epoch].latestExpiry()
	}
	hasNextGrant := epoch < p.evidence.highestEpoch
	return hasNextGrant // its time is unknown
}
