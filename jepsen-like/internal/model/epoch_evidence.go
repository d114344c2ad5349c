package model

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// epochEvidence compares what the responses show of one epoch with the changes that they acknowledge. Any difference
// must be the work of an operation without a response. Times are milliseconds of the cluster clock.
type epochEvidence struct {
	shown       shownRecords
	acked       ackedChanges
	unexplained int // how many expiries and gaps the acknowledged changes do not account for
}

// shownRecords summarizes the records in the responses.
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
	forget           bool
	intervals        []interval // one for each grant, renewal and end, in time order
}

// interval runs from the time of an acknowledged mutation to the expiry that it guaranteed.
type interval struct {
	at, until     int64
	changedExpiry bool // false for a renewal of a lease that already lasted longer
}

func newEpochEvidence(responses []*input) *epochEvidence {
	e := &epochEvidence{}
	for _, in := range responses {
		e.shown.add(in)
		if in.op.Outcome == history.OK {
			e.acked.add(in)
		}
	}
	slices.Sort(e.shown.liveExpiries)
	slices.SortFunc(e.acked.intervals, func(a, b interval) int { return cmp.Compare(a.at, b.at) })
	e.unexplained = e.unexplainedExpiries() + e.acked.gaps()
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
	if !in.op.Changed && in.op.Kind != history.Renew { // a renewal guarantees its TTL even without a change
		return
	}
	switch in.op.Kind {
	case history.Acquire:
		a.grant = true
		a.grantedAt = in.clock
		a.addInterval(in, in.clock+in.ttl)
	case history.Renew:
		a.addInterval(in, in.clock+in.ttl)
	case history.Release, history.EvictNow:
		a.end = true
		a.addInterval(in, in.clock)
	case history.Evict:
		a.gracefulEviction = true
	case history.Forget:
		a.forget = true
	}
}

func (a *ackedChanges) addInterval(in *input, until int64) {
	a.intervals = append(a.intervals, interval{at: in.clock, until: until, changedExpiry: in.op.Changed})
}

// gaps counts the gaps between the intervals. If a grant lasted until 6000, and a renewal succeeded at 6500, another
// renewal must have kept the lease alive in between.
func (a *ackedChanges) gaps() int {
	gaps := 0
	var coveredUntil int64
	for i, next := range a.intervals {
		if i > 0 && next.at >= coveredUntil {
			gaps++
		}
		coveredUntil = max(coveredUntil, next.until)
	}
	return gaps
}

// unexplainedExpiries counts the expiries that no acknowledged mutation has set.
func (e *epochEvidence) unexplainedExpiries() int {
	count := 0
	for _, expiry := range e.shown.distinctExpiries() {
		setsIt := func(i interval) bool { return i.changedExpiry && i.until == expiry }
		if !slices.ContainsFunc(e.acked.intervals, setsIt) {
			count++
		}
	}
	return count
}

// hasUnexplainedEviction reports whether an eviction without a response may have marked the record. An acknowledged
// immediate eviction does not rule that out, because it can follow a graceful one.
func (e *epochEvidence) hasUnexplainedEviction() bool {
	return e.shown.evicted && !e.acked.gracefulEviction
}

// latestExpiry returns the latest expiry that a response has shown or guaranteed.
func (e *epochEvidence) latestExpiry() int64 {
	latest := slices.Max(e.shown.distinctExpiries())
	for _, i := range e.acked.intervals {
		latest = max(latest, i.until)
	}
	return latest
}

// mayShowRelease reports whether a response shows the lease as ended, with an expiry that a release may have set.
func (e *epochEvidence) mayShowRelease() bool {
	if len(e.shown.endedExpiries) == 0 {
		return false
	}
	return e.unexplained > 0 || slices.Min(e.shown.endedExpiries) < e.latestExpiry()
}
