package model

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// evidence holds the facts about a key that are true in every order of its operations. [Check] searches for an order
// that explains all responses, by "placing" one operation after another. It uses these facts to abandon an order early,
// and to leave out indeterminate operations (those without a response) that cannot have affected any response.
//
// For example, if five responses show epoch 3, an order that grants epoch 4 after only four of them must fail,
// and the search need not continue it. [Check] gathers the evidence before the search begins.
type evidence struct {
	epochs       map[uint64]*epochEvidence // has each epoch that a response shows
	highestEpoch uint64                    // the highest of those
	floors       map[uint64]bool           // the values of ForgottenAtEpoch that responses show
	// observedEpochs lists the epochs in the two maps above, sorted. A floor proves that its epoch existed.
	observedEpochs []uint64
	// provenGrants has the acquires that were rejected as lost. The store says that only to the retry of an
	// acquire that it has granted, so an earlier attempt must have succeeded.
	provenGrants map[acquireID]bool

	// [Check] sets these two.
	firstEpoch   uint64 // the epoch at which the search assumes that the key started
	mayBeRetired bool   // some operation tried to retire the key
}

// acquireID identifies an acquire and its retries, by owner and request ID.
type acquireID struct{ owner, id string }

func acquireIDOf(op history.Op) acquireID { return acquireID{op.Owner, op.RequestID} }

// epochEvidence is what the responses show of one epoch. Times are milliseconds of the cluster clock.
type epochEvidence struct {
	owner string

	responses     int // how many show this epoch
	liveResponses int // how many of those show that its lease has not ended

	// Each of these is set if a response acknowledged that change.
	granted  bool
	released bool // by a release or an immediate eviction
	forgot   bool
	// evictionAcked is set by an Evict, but not by an EvictNow. Before an EvictNow, an Evict whose response was lost
	// may already have marked the record as evicted, so the search must still consider that one.
	evictionAcked bool

	evicted   bool  // some response shows the record as evicted
	grantedAt int64 // valid if granted

	expiries      []int64    // all observed expiries
	endedExpiries []int64    // those observed on an ended lease
	liveExpiries  []int64    // those observed on a live lease, one per response
	acknowledged  []interval // one for each acknowledged grant, renewal and release

	// unexplained counts the observations that only an indeterminate operation can explain.
	unexplained int
}

// interval runs from the time of an acknowledged mutation to the expiry that it guaranteed.
type interval struct {
	at, until     int64
	changedExpiry bool // false for a renewal of a lease that already lasted longer
}

// gatherEvidence collects the evidence in a key's responses.
func gatherEvidence(inputs []*input) *evidence {
	ev := &evidence{epochs: map[uint64]*epochEvidence{}, floors: map[uint64]bool{}, provenGrants: map[acquireID]bool{}}
	for _, in := range inputs {
		ev.addInput(in)
	}
	for _, e := range ev.epochs {
		e.countUnexplained()
	}
	ev.observedEpochs = slices.Concat(slices.Collect(maps.Keys(ev.epochs)), slices.Collect(maps.Keys(ev.floors)))
	slices.Sort(ev.observedEpochs)
	return ev
}

// provesGranted reports whether op is an acquire that another response proves was granted.
func (ev *evidence) provesGranted(op history.Op) bool {
	return op.Kind == history.Acquire && ev.provenGrants[acquireIDOf(op)]
}

// responseCount counts the responses with epoch.
func (ev *evidence) responseCount(epoch uint64) int {
	if e := ev.epochs[epoch]; e != nil {
		return e.responses
	}
	return 0
}

// liveResponseCount counts the responses that show the lease of epoch as live.
func (ev *evidence) liveResponseCount(epoch uint64) int {
	if e := ev.epochs[epoch]; e != nil {
		return e.liveResponses
	}
	return 0
}

// ofEpoch returns the evidence for epoch, creating it if necessary.
func (ev *evidence) ofEpoch(epoch uint64) *epochEvidence {
	e := ev.epochs[epoch]
	if e == nil {
		e = &epochEvidence{}
		ev.epochs[epoch] = e
	}
	return e
}

// addInput adds what one response shows.
func (ev *evidence) addInput(in *input) {
	op := in.op
	ev.highestEpoch = max(ev.highestEpoch, op.Record.Epoch)
	ev.floors[op.Record.ForgottenAtEpoch] = true
	e := ev.ofEpoch(op.Record.Epoch)
	e.owner = op.Record.Owner
	e.evicted = e.evicted || op.Record.Evicted
	e.responses++
	if showsLiveLease(op) {
		e.liveResponses++
		e.liveExpiries = append(e.liveExpiries, in.expiry)
	} else {
		e.endedExpiries = append(e.endedExpiries, in.expiry)
	}

	e.expiries = append(e.expiries, in.expiry)
	if op.Outcome == history.Lost && op.Kind == history.Acquire {
		ev.provenGrants[acquireIDOf(op)] = true
	}
	if op.Outcome != history.OK {
		return
	}

	switch op.Kind {
	case history.Acquire:
		if op.Changed {
			e.granted = true
			e.grantedAt = in.clock
			e.acknowledged = append(e.acknowledged, interval{at: in.clock, until: in.clock + in.ttl, changedExpiry: true})
		}
	case history.Renew:
		e.acknowledged = append(e.acknowledged, interval{at: in.clock, until: in.clock + in.ttl, changedExpiry: op.Changed})
	case history.Evict:
		e.evictionAcked = e.evictionAcked || op.Changed
	case history.Release, history.EvictNow:
		if op.Changed {
			e.released = true
			e.acknowledged = append(e.acknowledged, interval{at: in.clock, until: in.clock, changedExpiry: true})
		}
	case history.Forget:
		e.forgot = e.forgot || op.Changed
	}
}

// countUnexplained sorts the epoch's lists and sets e.unexplained. All responses must have been added.
func (e *epochEvidence) countUnexplained() {
	slices.Sort(e.liveExpiries)
	slices.Sort(e.expiries)
	e.expiries = slices.Compact(e.expiries)

	// If no acknowledged mutation has set an observed expiry, an indeterminate one must have.
	for _, end := range e.expiries {
		if !slices.ContainsFunc(e.acknowledged, func(i interval) bool { return i.changedExpiry && i.until == end }) {
			e.unexplained++
		}
	}

	// A gap between the intervals needs an explanation too. If a grant lasted until 6000, and a renewal
	// succeeded at 6500, an indeterminate renewal must have kept the lease alive in between.
	slices.SortFunc(e.acknowledged, func(a, b interval) int { return int(a.at - b.at) })
	var coveredUntil int64
	for i, r := range e.acknowledged {
		if i > 0 && r.at >= coveredUntil {
			e.unexplained++
		}
		coveredUntil = max(coveredUntil, r.until)
	}
}

// mayExtendTo reports whether the search may now extend the lease of epoch to expiry, when it has placed
// placedLive of the responses that show this lease as live.
//
// The expiry of a live lease only increases. So if responses show 6000, 6000 and 7000, the lease can be
// extended to 6400 only after two of them have been placed.
func (ev *evidence) mayExtendTo(epoch uint64, expiry int64, placedLive int) bool {
	e := ev.epochs[epoch]
	if e == nil {
		return true
	}
	withEarlierExpiry, _ := slices.BinarySearch(e.liveExpiries, expiry)
	return withEarlierExpiry <= placedLive
}
