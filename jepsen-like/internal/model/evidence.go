package model

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// evidence is what all answers together show of a key, whatever their order.
type evidence struct {
	latest uint64 // the highest epoch that was shown
	epochs map[uint64]*epochEvidence
	floors map[uint64]bool // that were shown
	// shown are the epochs of records and of floors that were shown, in order.
	shown []uint64
	// first is the first epoch that has to be accounted for.
	first uint64
	// remembered are the attempts of acquires that were answered as lost: they were granted before.
	remembered map[attempt]bool
	// retires says that the key may have been retired.
	retires bool
}

// attempt names an attempt to acquire.
type attempt struct{ owner, id string }

func attemptOf(op history.Op) attempt { return attempt{op.Owner, op.RequestID} }

type epochEvidence struct {
	owner string
	// granted and released say that an answer told of the change.
	granted, released, forgot bool
	// evicted says that it was shown as evicted, and evictTold that an answer told of the change:
	// that of an eviction at once does not, since it can have been evicted before.
	evicted, evictTold bool
	// shown counts the answers with this epoch, alive those with its lease not over.
	shown, alive int
	// needed counts the ends of this lease, and the renewals after an end, for which no
	// answered operation accounts.
	needed int

	grantedAt int64      // if granted
	ends      []int64    // that were shown
	overs     []int64    // that were shown as over
	alives    []int64    // that were shown as not over, one for each answer
	renewed   []interval // what answered grants and renewals made of it
}

// interval is from the instant at which an answered mutation was decided to the end up
// to which it gave the lease.
type interval struct {
	at, until int64
	made      bool // it moved the end there, and did not find it there or later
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

// isRemembered reports whether op is an acquire of which an answer shows that it was granted at some time.
func (ev *evidence) isRemembered(op history.Op) bool {
	return op.Kind == history.Acquire && ev.remembered[attemptOf(op)]
}

// shownOf and aliveOf return how many answers have epoch, and have it alive.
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

// grow returns what is known of epoch, to add to.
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
		e.evictTold = e.evictTold || op.Changed
	case history.Release, history.EvictNow:
		e.released = e.released || op.Changed
		if op.Changed {
			e.renewed = append(e.renewed, interval{in.now, in.now, true})
		}
	case history.Forget:
		e.forgot = e.forgot || op.Changed
	}
}

// account counts what answered operations do not account for.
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

// endOf reports whether the end of epoch's lease can be from, or later, once placed of
// the answers that show it alive have their place: while a lease is not over its end
// only grows, so none that shows an earlier one may be left.
func (ev *evidence) endOf(epoch uint64, from int64, placed int) bool {
	e := ev.epochs[epoch]
	if e == nil {
		return true
	}
	earlier, _ := slices.BinarySearch(e.alives, from)
	return earlier <= placed
}

// releaseMatters reports whether anything that was shown could be wrong if epoch's
// lease had ended by time alone.
func (ev *evidence) releaseMatters(epoch uint64) bool {
	if ev.retires {
		return true // the key may have been shown without a record before that time
	}
	e, next := ev.epochs[epoch], ev.epochs[epoch+1]
	if e.needed > 0 && len(e.overs) > 0 {
		return true // an end that no answer accounts for may be that of a release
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

// worthwhile returns how many of at most n unanswered effects of op could matter for
// what was shown. None that could is left out.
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
	case e != nil && op.Kind.Op() == lease.OpEvict && e.evicted && !e.evictTold:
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

// openTo counts the epochs of which no answer tells the grant, and that may have gone
// to owner.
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

// beginning returns the latest epoch but skip with which a key without a record can have gone on,
// after least, so that the next epoch that was shown follows. 0 if there is none.
//
// Grants that nobody was shown can be left out, and then a later epoch is the first. One that is
// remembered by its request id cannot, nor those that lead to it and from it.
func (ev *evidence) beginning(least uint64, bases []uint64, skip int) uint64 {
	next, _ := slices.BinarySearch(ev.shown, least+1)
	if next == len(ev.shown) {
		return 0
	}
	at, _ := slices.BinarySearch(bases, ev.shown[next])
	if at -= skip; at <= 0 || bases[at-1] < least {
		return 0
	}
	return bases[at-1] + 1
}

// maxOpen bounds how many effects an operation with uncounted tries is thought to have
// had without any answer.
const maxOpen = 2

// allows reports whether a grant of epoch to in contradicts nothing that was shown.
func (ev *evidence) allows(epoch uint64, in *input) bool {
	if epoch == 0 || epoch > ev.latest {
		return false // of use to nobody: as good as never
	}
	e := ev.epochs[epoch]
	return e == nil || !e.granted && e.owner == in.op.Owner
}
