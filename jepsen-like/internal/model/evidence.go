package model

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// evidence holds the order-independent facts about a key.
type evidence struct {
	latest uint64 // highest observed epoch
	epochs map[uint64]*epochEvidence
	floors map[uint64]bool // observed
	// shown holds the observed epochs and floors, sorted.
	shown []uint64
	// first is the first epoch that has to be accounted for.
	first uint64
	// remembered holds the acquires that were rejected as lost, and so must have been granted
	// before.
	remembered map[attempt]bool
	// retires is set if the key may have been retired.
	retires bool
}

// attempt names an attempt to acquire.
type attempt struct{ owner, id string }

func attemptOf(op history.Op) attempt { return attempt{op.Owner, op.RequestID} }

type epochEvidence struct {
	owner string
	// Each is set if that change was acknowledged.
	granted, released, forgot bool
	// evicted is set if an eviction was observed, and evictAcked if a graceful one was acknowledged.
	// An immediate eviction does not count, because a graceful one may precede it.
	evicted, evictAcked bool
	// shown counts the responses with this epoch, and alive those with a live lease.
	shown, alive int
	// needed counts the expiries, and renewals after an expiry, that no acknowledged operation
	// accounts for.
	needed int

	grantedAt int64      // if granted
	ends      []int64    // observed
	overs     []int64    // expiries observed on an ended lease
	alives    []int64    // expiries observed on a live lease, one per response
	renewed   []interval // from acknowledged grants and renewals
}

// interval runs from the time of an acknowledged mutation to the expiry that it guaranteed.
type interval struct {
	at, until int64
	made      bool // the mutation changed the expiry
}

func gather(inputs []*input) *evidence {
	ev := &evidence{epochs: map[uint64]*epochEvidence{}, floors: map[uint64]bool{}, remembered: map[attempt]bool{}}
	for _, in := range inputs {
		ev.addInput(in)
	}
	for _, e := range ev.epochs {
		e.account()
	}
	ev.shown = slices.Concat(slices.Collect(maps.Keys(ev.epochs)), slices.Collect(maps.Keys(ev.floors)))
	slices.Sort(ev.shown)
	return ev
}

// isRemembered reports whether op is an acquire that another response proves was granted.
func (ev *evidence) isRemembered(op history.Op) bool {
	return op.Kind == history.Acquire && ev.remembered[attemptOf(op)]
}

// shownOf counts the responses with epoch.
func (ev *evidence) shownOf(epoch uint64) int {
	if e := ev.epochs[epoch]; e != nil {
		return e.shown
	}
	return 0
}

func (ev *evidence) aliveOf(epoch uint64) int {
	if e := ev.epochs[epoch]; e != nil {
		return e.alive
	}
	return 0
}

// grow returns the evidence for epoch, creating it if necessary.
func (ev *evidence) grow(epoch uint64) *epochEvidence {
	e := ev.epochs[epoch]
	if e == nil {
		e = &epochEvidence{}
		ev.epochs[epoch] = e
	}
	return e
}

func (ev *evidence) addInput(in *input) {
	op := in.op
	ev.latest = max(ev.latest, op.Record.Epoch)
	ev.floors[op.Record.ForgottenAtEpoch] = true
	e := ev.grow(op.Record.Epoch)
	e.owner = op.Record.Owner
	e.evicted = e.evicted || op.Record.Evicted
	e.shown++
	if alive(op) {
		e.alive++
		e.alives = append(e.alives, in.until)
	} else {
		e.overs = append(e.overs, in.until)
	}
	e.ends = append(e.ends, in.until)
	if op.Outcome == history.Lost && op.Kind == history.Acquire {
		ev.remembered[attemptOf(op)] = true
	}
	if op.Outcome != history.OK {
		return
	}
	switch op.Kind {
	case history.Acquire:
		e.granted = e.granted || op.Changed
		if op.Changed {
			e.grantedAt = in.now
			e.renewed = append(e.renewed, interval{in.now, in.now + in.ttl, true})
		}
	case history.Renew:
		e.renewed = append(e.renewed, interval{in.now, in.now + in.ttl, op.Changed})
	case history.Evict:
		e.evictAcked = e.evictAcked || op.Changed
	case history.Release, history.EvictNow:
		e.released = e.released || op.Changed
		if op.Changed {
			e.renewed = append(e.renewed, interval{in.now, in.now, true})
		}
	case history.Forget:
		e.forgot = e.forgot || op.Changed
	}
}

// account computes e.needed.
func (e *epochEvidence) account() {
	slices.Sort(e.alives)
	slices.Sort(e.ends)
	e.ends = slices.Compact(e.ends)
	for _, end := range e.ends {
		if !slices.ContainsFunc(e.renewed, func(i interval) bool { return i.made && i.until == end }) {
			e.needed++
		}
	}
	slices.SortFunc(e.renewed, func(a, b interval) int { return int(a.at - b.at) })
	var until int64
	for i, r := range e.renewed {
		if i > 0 && r.at >= until {
			e.needed++
		}
		until = max(until, r.until)
	}
}

// endOf reports whether epoch's expiry can be from or later, after placed responses with a live
// lease are linearized. A live lease's expiry only increases, so no response with an earlier one
// may remain.
func (ev *evidence) endOf(epoch uint64, from int64, placed int) bool {
	e := ev.epochs[epoch]
	if e == nil {
		return true
	}
	earlier, _ := slices.BinarySearch(e.alives, from)
	return earlier <= placed
}

// releaseMatters reports whether any response might be invalid if epoch expired without a release.
func (ev *evidence) releaseMatters(epoch uint64) bool {
	if ev.retires {
		return true // the key may have been observed as retired before the expiry
	}
	e, next := ev.epochs[epoch], ev.epochs[epoch+1]
	if e.needed > 0 && len(e.overs) > 0 {
		return true // a release may explain the unaccounted expiry
	}
	last := slices.Max(e.ends)
	for _, r := range e.renewed {
		last = max(last, r.until)
	}
	if slices.ContainsFunc(e.overs, func(end int64) bool { return end < last }) {
		return true
	}
	if next == nil || !next.granted {
		return epoch < ev.latest
	}
	return next.grantedAt < last
}

// worthwhile returns how many of op's n indeterminate effects could affect a response. It never
// underestimates.
func (ev *evidence) worthwhile(op history.Op, n int) int {
	many := func(most int) int {
		if n < 0 {
			return most
		}
		return min(n, most)
	}
	e := ev.epochs[op.Epoch]
	switch {
	case ev.isRemembered(op):
		return many(maxOpen)
	case op.Kind == history.Acquire:
		return many(ev.openTo(op.Owner))
	case op.Kind.Op() == lease.OpRetire:
		return many(1)
	case (op.Kind == history.Release || op.Kind == history.EvictNow) && e == nil && op.Epoch <= ev.latest:
		return many(1)
	case op.Kind == history.Forget && e == nil && ev.floors[op.Epoch]:
		return many(1)
	case e != nil && op.Kind.Op() == lease.OpEvict && e.evicted && !e.evictAcked:
		return many(1)
	case e != nil && op.Kind == history.EvictNow && !e.released && ev.releaseMatters(op.Epoch):
		return many(1)
	case e == nil || e.owner != op.Owner:
		return 0
	case op.Kind == history.Renew:
		return many(min(2*e.needed, maxOpen))
	case op.Kind == history.Release && !e.released && ev.releaseMatters(op.Epoch):
		return many(1)
	case op.Kind == history.Forget && !e.forgot && ev.floors[op.Epoch]:
		return many(1)
	default:
		return 0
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

// beginning returns the highest epoch above least, ignoring the skip highest, at which a key
// without a record can start and reach the next observed epoch. It returns 0 if there is none.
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
