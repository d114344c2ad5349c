package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// releaseMatters reports whether any response might be invalid if epoch expired without a release.
func (ev *evidence) releaseMatters(epoch uint64) bool {
	if ev.retires {
		return true // the key may have been observed as retired before the expiry
	}
	e, next := ev.epochs[epoch], ev.epochs[epoch+1]
	if e.needed > 0 && len(e.endedExpiries) > 0 {
		return true // a release may explain the unaccounted expiry
	}
	last := slices.Max(e.expiries)
	for _, r := range e.renewed {
		last = max(last, r.until)
	}
	if slices.ContainsFunc(e.endedExpiries, func(end int64) bool { return end < last }) {
		return true
	}
	if next == nil || !next.granted {
		return epoch < ev.latest
	}
	return next.grantedAt < last
}

// worthwhile returns how many of op's n indeterminate effects could affect a response. The search
// tries only those, so it never underestimates. n can be [unlimited].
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
	case ev.isRemembered(op):
		return maxOpen
	case op.Kind == history.Acquire:
		return ev.openTo(op.Owner)
	case op.Kind == history.Renew && e != nil && e.owner == op.Owner:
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

// beginning returns an epoch above least at which a key without a record can start and reach the
// next observed epoch, or 0 if there is none. A skip of 0 selects the highest such epoch, 1 the
// second highest, and so on.
//
// Unobserved grants can be omitted by starting at a later epoch. A grant remembered by its request
// ID cannot, nor can the grants that lead to and from it.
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
