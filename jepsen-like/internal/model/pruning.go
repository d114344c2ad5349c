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

// releaseMatters reports whether any response might be invalid if epoch expired without a release.
func (ev *evidence) releaseMatters(epoch uint64) bool {
	if ev.retires {
		return true // the key may have been observed as retired before the expiry
	}
	e, next := ev.epochs[epoch], ev.epochs[epoch+1]
	if e.needed > 0 && len(e.endedExpiries) > 0 {
		return true // a release may explain the unaccounted expiry
	}

	// Does a response show that the lease ended before its latest known expiry?
	latestExpiry := slices.Max(e.expiries)
	for _, r := range e.renewed {
		latestExpiry = max(latestExpiry, r.until)
	}
	if slices.ContainsFunc(e.endedExpiries, func(end int64) bool { return end < latestExpiry }) {
		return true
	}

	// Was the next epoch granted before that expiry? If the time of its grant is unknown, it may have been.
	if next == nil || !next.granted {
		return epoch < ev.latest
	}
	return next.grantedAt < latestExpiry
}

// worthwhile returns how many of op's n possible effects could affect a response. n can be [unlimited], which
// is negative. The search tries only that many, so too low a result would reject a valid history.
func (ev *evidence) worthwhile(op history.Op, n int) int {
	most := ev.observableEffects(op)
	if n < 0 {
		return most
	}
	return min(n, most)
}

// observableEffects is like worthwhile, for any number of attempts.
func (ev *evidence) observableEffects(op history.Op) int {
	e := ev.epochs[op.Epoch]
	switch {
	case ev.isRemembered(op): // another response proves that this acquire was granted
		return maxOpen
	case op.Kind == history.Acquire:
		return ev.openTo(op.Owner)
	case op.Kind == history.Renew && e != nil && e.owner == op.Owner:
		// A renewal matters only if the acknowledged operations leave an expiry of its epoch unexplained.
		return min(2*e.needed, maxOpen)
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
	if e == nil { // no response shows the epoch, but a later one may follow from its end or its floor
		switch op.Kind {
		case history.Release, history.EvictNow:
			return op.Epoch <= ev.latest
		case history.Forget:
			return ev.floors[op.Epoch]
		default:
			return false
		}
	}

	// Otherwise the operation matters if its effect may have been observed, and no acknowledged one explains
	// that.
	unexplainedEviction := e.evicted && !e.evictAcked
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

// openTo counts the epochs that may have been granted to owner without acknowledgment.
func (ev *evidence) openTo(owner string) int {
	open := 0
	for epoch := ev.first; epoch <= ev.latest && open < maxOpen; epoch++ {
		e := ev.epochs[epoch]
		if e == nil || !e.granted && e.owner == owner {
			open++
		}
	}
	return open
}

// beginning returns the epoch that an indeterminate acquire may have given to a key without a record, or 0 if
// there is none. Such a key starts one above a base. That epoch must be above least, and must not exceed the
// next observed one.
//
// For example, with the bases 0, 3 and 8, and 6 as the next observed epoch, the key can start at 4 or at 1. A
// skip of 0 selects the highest, 4, and a skip of 1 the next.
//
// The highest usually suffices, because it only omits grants that nobody observed. The others are needed if a
// request ID proves that one of those grants happened.
func (ev *evidence) beginning(least uint64, bases []uint64, skip int) uint64 {
	next, _ := slices.BinarySearch(ev.shown, least+1)
	if next == len(ev.shown) {
		return 0
	}
	at, _ := slices.BinarySearch(bases, ev.shown[next])
	at -= skip
	if at <= 0 || bases[at-1] < least {
		return 0
	}
	return bases[at-1] + 1
}

// maxOpen limits the indeterminate effects of an operation with an unknown number of attempts.
const maxOpen = 2

// allows reports whether granting epoch to in is consistent with all responses.
func (ev *evidence) allows(epoch uint64, in *input) bool {
	if epoch == 0 || epoch > ev.latest {
		return false // unobservable, so equivalent to no effect
	}
	e := ev.epochs[epoch]
	return e == nil || !e.granted && e.owner == in.op.Owner
}
