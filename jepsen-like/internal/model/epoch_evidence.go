package model

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// An operation without a response may or may not have taken effect, and trying both cases makes the search for a valid
// order slow. This file finds out which of those operations can matter, so that pruning.go can drop the others.
//
// For example, a grant is acknowledged with the expiry 6000, and no renewal is acknowledged:
//
//   - If a read shows the expiry 6550, that is "unexplained". A renewal without a response must have taken effect.
//   - If nothing is unexplained, the search can ignore such renewals.
//
// Times are milliseconds of the cluster clock. An eviction is "graceful" if it only stops the owner's renewals, and
// "immediate" if it also ends the lease. Both mark the record as evicted.

// epochEvidence compares what the responses show of one epoch with the changes that they acknowledge.
type epochEvidence struct {
	shown shownRecords
	acked ackedChanges
	// hasUnexplainedExpiry is set if the lease must have had an expiry that no acknowledged change has set. Either a
	// response shows that expiry, or the lease outlived what was acknowledged.
	hasUnexplainedExpiry bool
}

// shownRecords summarizes the key's record, as the responses show it. Even rejections include the record.
type shownRecords struct {
	owner         string
	evicted       bool
	liveExpiries  []int64 // one for each response that shows the lease as live, sorted
	endedExpiries []int64 // one for each other response
}

// ackedChanges says which changes a response has acknowledged.
type ackedChanges struct {
	grant            bool
	grantedAt        int64
	end              bool // a release or an immediate eviction
	gracefulEviction bool
	forget           bool     // the owner has declared the key's data erased
	expiries         []int64  // that these changes have set
	livePeriods      []period // one for each grant, renewal and end, in time order
}

// period is a time in which a response proves the lease to be live.
type period struct{ from, until int64 }

func newEpochEvidence(responses []*input) *epochEvidence {
	e := &epochEvidence{}
	for _, in := range responses {
		e.shown.add(in)
		if in.op.Outcome == history.OK {
			e.acked.add(in)
		}
	}
	slices.Sort(e.shown.liveExpiries)
	slices.SortFunc(e.acked.livePeriods, func(a, b period) int { return cmp.Compare(a.from, b.from) })
	e.hasUnexplainedExpiry = e.showsUnackedExpiry() || e.acked.hasGap()
	return e
}

func (s *shownRecords) add(in *input) {
	s.owner = in.op.Record.Owner
	s.evicted = s.evicted || in.op.Record.Evicted
	if showsLiveLease(in.op) {
		s.liveExpiries = append(s.liveExpiries, in.expiry)
	} else {
		s.endedExpiries = append(s.endedExpiries, in.expiry)
	}
}

func (s *shownRecords) distinctExpiries() []int64 {
	all := slices.Concat(s.liveExpiries, s.endedExpiries)
	slices.Sort(all)
	return slices.Compact(all)
}

func (a *ackedChanges) add(in *input) {
	// A renewal changes nothing if the lease already lasts longer. It still proves the lease to be live for its TTL.
	if !in.op.Changed && in.op.Kind != history.Renew {
		return
	}
	switch in.op.Kind {
	case history.Acquire:
		a.grant = true
		a.grantedAt = in.clock
		a.addLiveUntil(in, in.clock+in.ttl)
	case history.Renew:
		a.addLiveUntil(in, in.clock+in.ttl)
	case history.Release, history.EvictNow:
		a.end = true
		a.addLiveUntil(in, in.clock) // it found the lease live, and moved the expiry to its own time
	case history.Evict:
		a.gracefulEviction = true
	case history.Forget:
		a.forget = true
	}
}

// addLiveUntil records a mutation that shows the lease to be live from its own time until expiry.
func (a *ackedChanges) addLiveUntil(in *input, expiry int64) {
	a.livePeriods = append(a.livePeriods, period{from: in.clock, until: expiry})
	if in.op.Changed { // otherwise the lease already lasted longer
		a.expiries = append(a.expiries, expiry)
	}
}

// hasGap reports whether the live periods have a gap. If a grant lasted until 6000, and a renewal or a release
// succeeded at 6500, another renewal must have kept the lease alive in between.
func (a *ackedChanges) hasGap() bool {
	var coveredUntil int64
	for i, next := range a.livePeriods {
		if i > 0 && next.from >= coveredUntil {
			return true
		}
		coveredUntil = max(coveredUntil, next.until)
	}
	return false
}

func (e *epochEvidence) showsUnackedExpiry() bool {
	return slices.ContainsFunc(e.shown.distinctExpiries(), func(expiry int64) bool {
		return !slices.Contains(e.acked.expiries, expiry)
	})
}

// hasUnexplainedEviction reports whether an eviction without a response may have marked the record as evicted.
//
// The mark is explained if an acknowledged graceful eviction has changed the record, because setting the mark is its
// only effect. An acknowledged immediate eviction proves nothing: it changes the record even if the mark is already
// set.
func (e *epochEvidence) hasUnexplainedEviction() bool {
	return e.shown.evicted && !e.acked.gracefulEviction
}

// latestExpiry returns the latest expiry that a response has shown or guaranteed.
func (e *epochEvidence) latestExpiry() int64 {
	latest := slices.Max(e.shown.distinctExpiries())
	for _, p := range e.acked.livePeriods {
		latest = max(latest, p.until)
	}
	return latest
}

// mayShowRelease reports whether a response shows the lease as ended, with an expiry that a release may have set.
// A release sets the expiry to its own time: a lease that was granted until 6000 then shows 5500, for example.
func (e *epochEvidence) mayShowRelease() bool {
	if len(e.shown.endedExpiries) == 0 {
		return false
	}
	endedEarly := slices.Min(e.shown.endedExpiries) < e.latestExpiry()
	return endedEarly || e.hasUnexplainedExpiry
}
