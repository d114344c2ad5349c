package model

import (
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// maxEffects limits the indeterminate effects of an operation with an unknown number of attempts.
const maxEffects = 2

// pruner keeps the search small. An operation without a response is "indeterminate": it may have taken
// effect at any later time, or never, or several times if it was retried. Each possible effect multiplies the
// orders to try. So the search leaves out those that no response could depend on.
//
// For example, the release of epoch 4 times out, and that lease would have expired at 6000 ms. If epoch 5 was
// granted at 5500 ms, only the release can explain that, so it must be tried. If epoch 5 was granted at 7000
// ms, the expiry explains it just as well.
type pruner struct {
	*evidence  // a summary of all responses
	starts     startingEpochs
	firstEpoch uint64 // the lowest epoch that the key is assumed to have had
	// triesEveryStart selects the acquires to try with every starting epoch. The others get only the highest.
	triesEveryStart func(history.Op) bool
}

// assumingHighestStart assumes that the key started at the highest epoch that fits the responses.
func assumingHighestStart(ev *evidence, starts startingEpochs) pruner {
	return pruner{
		evidence:        ev,
		starts:          starts,
		firstEpoch:      starts.highestForNewKey(),
		triesEveryStart: ev.provesGranted,
	}
}

// assumingAnyStart lets the key start at any epoch that the cluster allows.
func assumingAnyStart(ev *evidence, starts startingEpochs) pruner {
	return pruner{
		evidence:        ev,
		starts:          starts,
		firstEpoch:      1,
		triesEveryStart: func(op history.Op) bool { return op.Kind == history.Acquire },
	}
}

// effectsToTry returns a copy of each indeterminate operation for each time that it may take effect, and for each epoch
// at which it may start the key. Copies of an acquire share a request ID, so at most one of them is granted.
func (p pruner) effectsToTry(ops []history.Op) []*input {
	var effects []*input
	for _, op := range ops {
		epochChoices := 1
		if p.triesEveryStart(op) {
			epochChoices = p.starts.count()
		}
		for range min(maxUnackedEffects(op), p.observableEffects(op)) {
			for choice := range epochChoices {
				in := newInput(op, indeterminate)
				in.epochChoice = choice
				effects = append(effects, in)
			}
		}
	}
	return effects
}

// observableEffects returns how many effects of op could make a difference to some response. Too low a result would
// reject a valid history.
func (p pruner) observableEffects(op history.Op) int {
	switch {
	case p.provesGranted(op):
		return maxEffects
	case op.Kind == history.Acquire:
		return p.observableGrants(op.Owner)
	case op.Kind == history.Renew:
		return p.observableRenewals(op)
	case op.Kind.Op() == lease.OpRetire, p.matters(op):
		return 1
	default:
		return 0
	}
}

// observableGrants counts, up to maxEffects, the epochs that may have been granted to owner without a response.
func (p pruner) observableGrants(owner string) int {
	count := 0
	for epoch := p.firstEpoch; epoch <= p.highestEpoch && count < maxEffects; epoch++ {
		if p.mayBeUnackedGrant(epoch, owner) {
			count++
		}
	}
	return count
}

// observableRenewals allows two attempts for each expiry that the acknowledged operations leave unexplained: one that
// keeps the lease alive, and a later one that sets the expiry.
func (p pruner) observableRenewals(op history.Op) int {
	e, seen := p.epochs[op.Epoch]
	if !seen || e.shown.owner != op.Owner {
		return 0
	}
	return min(2*e.unexplained, maxEffects)
}

// matters reports whether the effect of a release, eviction or forget may have been observed, and no acknowledged
// operation explains that.
func (p pruner) matters(op history.Op) bool {
	e, seen := p.epochs[op.Epoch]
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
	case history.Forget:
		return e.shown.owner == op.Owner && !e.acked.forget && p.floors[op.Epoch]
	default:
		return false
	}
}

// mattersInUnseenEpoch is like matters, for an epoch that no response shows.
func (p pruner) mattersInUnseenEpoch(op history.Op) bool {
	switch op.Kind {
	case history.Release, history.EvictNow: // it may have freed the key for a later grant
		return op.Epoch <= p.highestEpoch
	case history.Forget: // it leaves a floor that later records show
		return p.floors[op.Epoch]
	default:
		return false
	}
}

// earlyEndMatters reports whether some response may be explicable only if an indeterminate operation ended the lease of
// epoch before it expired.
func (p pruner) earlyEndMatters(epoch uint64) bool {
	e, next := p.epochs[epoch], p.epochs[epoch+1]
	switch {
	case e.acked.end:
		return false
	case p.mayBeRetired: // only a free key can be retired
		return true
	case e.mayShowRelease():
		return true
	case next != nil && next.acked.grant:
		return next.acked.grantedAt < e.latestExpiry()
	default: // if there was a next grant, its time is unknown
		return epoch < p.highestEpoch
	}
}
