package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file keeps the search small. An operation without a response is "indeterminate": it may have taken
// effect at any later time, or never, or several times if it was retried. Each possible effect multiplies the
// orders to try. So the search leaves out those that no response could depend on.
//
// For example, the release of epoch 4 times out, and that lease would have expired at 6000 ms. If epoch 5 was
// granted at 5500 ms, only the release can explain that, so it must be tried. If epoch 5 was granted at 7000
// ms, the expiry explains it just as well.
//
// The decisions rest on the [evidence], a summary of all responses. Its map epochs has an entry for each epoch
// that some response shows. In such an entry e, the flags e.granted, e.released and e.forgot mean that a response
// acknowledged that change. e.unexplained counts the observations that no acknowledged operation accounts for, and
// e.endedExpiries has the expiries that were seen after the lease had ended. Start reading at effectsToTry.

// releaseMatters reports whether some response may be explicable only if epoch was released before it expired.
func (ev *evidence) releaseMatters(epoch uint64) bool {
	if ev.mayBeRetired {
		return true // only a free key can be retired, so an early retirement may depend on the release
	}
	e, next := ev.epochs[epoch], ev.epochs[epoch+1]
	if e.unexplained > 0 && len(e.endedExpiries) > 0 {
		return true // no acknowledged operation has set one of the expiries, so a release may have
	}

	// Does a response show that the lease ended before its latest known expiry?
	latestExpiry := slices.Max(e.expiries)
	for _, r := range e.acknowledged {
		latestExpiry = max(latestExpiry, r.until)
	}
	if slices.ContainsFunc(e.endedExpiries, func(end int64) bool { return end < latestExpiry }) {
		return true
	}

	// Was the next epoch granted before that expiry? If the time of its grant is unknown, it may have been.
	if next == nil || !next.granted {
		return epoch < ev.highestEpoch // whether there was a later grant at all
	}
	return next.grantedAt < latestExpiry
}

// effectsToTry returns how many times the search should let op take effect, given the number of its attempts
// without a response. That number is negative if it is unknown. Too low a result would reject a valid history.
func (ev *evidence) effectsToTry(op history.Op, attempts int) int {
	observable := ev.observableEffects(op)
	if attempts < 0 {
		return observable
	}
	return min(attempts, observable)
}

// observableEffects returns how many effects of op could make a difference to some response.
func (ev *evidence) observableEffects(op history.Op) int {
	e := ev.epochs[op.Epoch]
	switch {
	case ev.provesGranted(op): // another response proves that this acquire was granted
		return maxEffects
	case op.Kind == history.Acquire:
		return ev.unackedGrantsTo(op.Owner)
	case op.Kind == history.Renew && e != nil && e.owner == op.Owner:
		// A renewal matters only if the acknowledged operations leave an expiry of its epoch unexplained. That
		// may take two attempts: one that keeps the lease alive, and a later one that sets the expiry.
		return min(2*e.unexplained, maxEffects)
	case ev.mattersOnce(op):
		return 1
	default:
		return 0
	}
}

// mattersOnce reports whether op is a retirement, release, eviction or forget that some response
// may depend on. The search tries one effect of such an operation.
func (ev *evidence) mattersOnce(op history.Op) bool {
	if op.Kind.Op() == lease.OpRetire {
		return true
	}

	e := ev.epochs[op.Epoch]
	if e == nil {
		// No response shows this epoch. But ending it may have freed the key for a later grant, and a forget
		// leaves a floor that later records show.
		switch op.Kind {
		case history.Release, history.EvictNow:
			return op.Epoch <= ev.highestEpoch
		case history.Forget:
			return ev.floors[op.Epoch]
		default:
			return false
		}
	}

	// Otherwise the operation matters if its effect may have been observed, and no acknowledged one explains
	// that.
	unexplainedEviction := e.evicted && !e.evictionAcked
	switch op.Kind {
	case history.Evict:
		return unexplainedEviction
	case history.EvictNow:
		return unexplainedEviction || (!e.released && ev.releaseMatters(op.Epoch))
	case history.Release:
		return e.owner == op.Owner && !e.released && ev.releaseMatters(op.Epoch)
	case history.Forget:
		return e.owner == op.Owner && !e.forgot && ev.floors[op.Epoch]
	default:
		return false
	}
}

// unackedGrantsTo counts, up to maxEffects, the epochs that may have been granted to owner without a response.
func (ev *evidence) unackedGrantsTo(owner string) int {
	count := 0
	for epoch := ev.firstEpoch; epoch <= ev.highestEpoch && count < maxEffects; epoch++ {
		if ev.mayBeUnackedGrant(epoch, owner) {
			count++
		}
	}
	return count
}

// mayBeUnackedGrant reports whether epoch can have gone to an acquire by owner that got no response. Either
// nobody has seen the epoch, or it is that owner's and no response acknowledged its grant.
func (ev *evidence) mayBeUnackedGrant(epoch uint64, owner string) bool {
	e := ev.epochs[epoch]
	return e == nil || (!e.granted && e.owner == owner)
}

// startingEpoch returns the epoch that an indeterminate acquire may have given to a key without a record, or 0
// if there is none. Such a key starts one above a "base": 0 in a new cluster, and higher once keys have been retired.
// The result must be above retiredEpoch, the key's last epoch before its retirement, and must not exceed the next epoch
// that a response shows.
//
// For example, with the bases 0, 3 and 8, and 6 as the next observed epoch, the key can start at 4 or at 1. If
// basesToSkip is 0, the result is 4. If it is 1, the result is 1.
func (ev *evidence) startingEpoch(retiredEpoch uint64, bases []uint64, basesToSkip int) uint64 {
	next, _ := slices.BinarySearch(ev.observedEpochs, retiredEpoch+1)
	if next == len(ev.observedEpochs) {
		return 0
	}

	// The candidates are the bases below that observed epoch. Use the last that is not skipped.
	candidates, _ := slices.BinarySearch(bases, ev.observedEpochs[next])
	candidates -= basesToSkip
	if candidates <= 0 || bases[candidates-1] < retiredEpoch {
		return 0
	}
	return bases[candidates-1] + 1
}

// maxEffects limits the indeterminate effects of an operation with an unknown number of attempts.
const maxEffects = 2

// allowsGrant reports whether an indeterminate acquire can have been granted the given epoch.
func (ev *evidence) allowsGrant(epoch uint64, in *input) bool {
	if epoch == 0 || epoch > ev.highestEpoch {
		return false // no response follows such a grant, so the search need not try it
	}
	return ev.mayBeUnackedGrant(epoch, in.op.Owner)
}
