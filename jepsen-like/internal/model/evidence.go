package model

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// evidence holds the facts about a key that are true in every order of its operations. The search
// uses them to abandon an order early, and to leave out indeterminate operations (those without a
// response) that cannot have affected any response.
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

// epochEvidence is what the responses show of one epoch. Times are milliseconds of the cluster clock.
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

	grantedAt     int64      // if granted
	expiries      []int64    // all observed expiries
	endedExpiries []int64    // expiries observed on an ended lease
	liveExpiries  []int64    // expiries observed on a live lease, one per response
	renewed       []interval // from acknowledged grants and renewals
}

// interval runs from the time of an acknowledged mutation to the expiry that it guaranteed.
type interval struct {
	at, until int64
	made      bool // the mutation changed the expiry
}

// gather collects the evidence in a key's responses.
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

// aliveOf counts the responses that show the lease of epoch as live.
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
		e.liveExpiries = append(e.liveExpiries, in.until)
	} else {
		e.endedExpiries = append(e.endedExpiries, in.until)
	}

	e.expiries = append(e.expiries, in.until)
	if op.Outcome == history.Lost && op.Kind == history.Acquire {
		ev.remembered[attemptOf(op)] = true
	}
	if op.Outcome != history.OK {
		return
	}

	switch op.Kind {
	case history.Acquire:
		if op.Changed {
			e.granted = true
			e.grantedAt = in.now
			e.renewed = append(e.renewed, interval{in.now, in.now + in.ttl, true})
		}
	case history.Renew:
		e.renewed = append(e.renewed, interval{in.now, in.now + in.ttl, op.Changed})
	case history.Evict:
		e.evictAcked = e.evictAcked || op.Changed
	case history.Release, history.EvictNow:
		if op.Changed {
			e.released = true
			e.renewed = append(e.renewed, interval{in.now, in.now, true})
		}
	case history.Forget:
		e.forgot = e.forgot || op.Changed
	}
}

// account computes e.needed.
func (e *epochEvidence) account() {
	slices.Sort(e.liveExpiries)
	slices.Sort(e.expiries)
	e.expiries = slices.Compact(e.expiries)

	// An expiry that no acknowledged mutation has set needs an indeterminate one.
	for _, end := range e.expiries {
		if !slices.ContainsFunc(e.renewed, func(i interval) bool { return i.made && i.until == end }) {
			e.needed++
		}
	}

	// So does a mutation that succeeded after all earlier ones had run out.
	slices.SortFunc(e.renewed, func(a, b interval) int { return int(a.at - b.at) })
	var until int64
	for i, r := range e.renewed {
		if i > 0 && r.at >= until {
			e.needed++
		}
		until = max(until, r.until)
	}
}

// mayExpireFrom reports whether epoch's expiry can be from or later, after placed responses with a live
// lease are linearized. A live lease's expiry only increases, so no response with an earlier one
// may remain.
func (ev *evidence) mayExpireFrom(epoch uint64, from int64, placed int) bool {
	e := ev.epochs[epoch]
	if e == nil {
		return true
	}
	earlier, _ := slices.BinarySearch(e.liveExpiries, from)
	return earlier <= placed
}
