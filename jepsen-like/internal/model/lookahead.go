package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// lookahead lets the search abandon a hopeless order of operations early. The search builds an order by "placing" one
// operation after another. If five responses show epoch 1 and only three have been placed, for example, epoch 2 cannot
// be granted yet: the other two could never follow.
type lookahead struct {
	evidence *evidence    // what all responses show, placed or not
	placed   placedCounts // the order so far
	key      state        // the state after that order
}

// placedCounts counts the responses in an order.
type placedCounts struct {
	mutations     int // successful ones
	responses     int // that show the current epoch
	liveResponses int // that also show its lease as live
}

// inNewEpoch returns the counts after a grant or a retirement.
func (c placedCounts) inNewEpoch() placedCounts { return placedCounts{mutations: c.mutations} }

// with returns the counts after the response to op.
func (c placedCounts) with(op history.Op) placedCounts {
	if hasLogTime(op) {
		c.mutations++
	}
	if deletedRecord(op) {
		return c // a retirement's response shows the deleted record, whose epoch is no longer current
	}
	c.responses++
	if showsLiveLease(op) {
		c.liveResponses++
	}
	return c
}

// allows reports whether the operation may be placed next, without making a remaining response impossible.
func (l *lookahead) allows(in *input) bool {
	if in.role == indeterminate {
		return l.allowsAssumedEffect(in)
	}
	return !hasLogTime(in.op) || l.allowsMutation(in)
}

func (l *lookahead) allowsMutation(in *input) bool {
	if l.placed.mutations < in.earlierMutations {
		return false // the mutations with an earlier cluster time must be placed first
	}
	if !in.op.Changed {
		return true
	}
	switch in.op.Kind {
	case history.Acquire:
		return l.responsesDue() == 0
	case history.Retire, history.RetireWithFloor:
		return l.responsesDue() <= 1 // its own response shows the current epoch too
	case history.Release, history.EvictNow:
		return l.mayEndLease()
	default:
		return true
	}
}

// allowsAssumedEffect handles an operation without a response, which the search assumes to take effect here.
func (l *lookahead) allowsAssumedEffect(in *input) bool {
	switch in.op.Kind {
	case history.Acquire, history.Retire, history.RetireWithFloor:
		return l.responsesDue() == 0
	case history.Release, history.EvictNow:
		return l.mayEndLease()
	case history.Renew:
		return l.mayExtendTo(l.key.expiry.renewedSince(l.key.clock, in.ttl).earliest)
	default:
		return true
	}
}

// responsesDue returns how many more responses must be placed before the key leaves its current epoch.
func (l *lookahead) responsesDue() int {
	if !l.key.hasRecord() && l.evidence.mayBeRetired {
		return 0 // responses that show no record can also be placed after a later retirement
	}
	return max(0, l.evidence.responseCount(l.key.epoch)-l.placed.responses)
}

// mayEndLease reports whether all responses that show the lease as live have been placed.
func (l *lookahead) mayEndLease() bool {
	return l.placed.liveResponses >= len(l.evidence.liveExpiries(l.key.epoch))
}

// mayExtendTo reports whether the lease may now be extended to expiry. The expiry of a live lease only increases. So if
// responses show 6000, 6000 and 7000, it can be extended to 6400 only after both with 6000 are placed.
func (l *lookahead) mayExtendTo(expiry int64) bool {
	withEarlierExpiry, _ := slices.BinarySearch(l.evidence.liveExpiries(l.key.epoch), expiry)
	return l.placed.liveResponses >= withEarlierExpiry
}
