package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// lookahead speeds up the search for a valid order of one key's operations. The search builds an order by appending
// ("placing") one operation after another. lookahead rejects an operation if some remaining response could never
// follow it. Three things about a key cannot be undone, so there are three rules:
//
//   - The clock never decreases. A mutation at 5000 ms must be placed before a mutation at 5100 ms.
//   - An epoch never returns. If five responses show epoch 1, all five must be placed before epoch 2 is granted.
//   - A lease never revives. Every response that shows the lease as live must be placed before its release.
//
// To apply a rule, lookahead compares the number of such responses in the whole history with the number placed so far.
type lookahead struct {
	evidence *evidence    // counts the responses in the whole history
	placed   placedCounts // counts the responses placed so far
	key      state        // the key's state after the placed operations
}

// placedCounts counts the responses that have been placed.
type placedCounts struct {
	mutations     int // successful mutations, in any epoch
	responses     int // responses that show the key's current epoch
	liveResponses int // responses that show the current epoch, and its lease as live
}

// inNewEpoch returns the counts after the key's epoch has changed, which restarts the two counts that are per epoch.
func (c placedCounts) inNewEpoch() placedCounts { return placedCounts{mutations: c.mutations} }

// with returns the counts after op and its response are placed.
func (c placedCounts) with(op history.Op) placedCounts {
	if hasLogTime(op) { // op is a successful mutation
		c.mutations++
	}
	if deletedRecord(op) {
		return c // the response shows the record that op has deleted, whose epoch is no longer current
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
	if hasLogTime(in.op) {
		return l.allowsMutation(in)
	}
	return true // a read or a rejection changes nothing
}

// allowsMutation handles a mutation whose response reports success.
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
	case history.Retire, history.RetireWithFloor: // these delete the key's record, which ends its epoch
		return l.responsesDue() <= 1 // the one response that may remain is that of the retirement itself
	case history.Release, history.EvictNow:
		return l.mayEndLease()
	default:
		return true
	}
}

// allowsAssumedEffect handles an operation that got no response. The search is trying the assumption that the operation
// took effect at this point.
func (l *lookahead) allowsAssumedEffect(in *input) bool {
	switch in.op.Kind {
	case history.Acquire, history.Retire, history.RetireWithFloor:
		return l.responsesDue() == 0
	case history.Release, history.EvictNow:
		return l.mayEndLease()
	case history.Renew:
		// The exact time of the renewal is unknown, so the new expiry is a range.
		newExpiry := l.key.expiry.renewedSince(l.key.clock, in.ttl)
		return l.mayExtendTo(newExpiry.earliest)
	default:
		return true
	}
}

// responsesDue returns how many more responses must be placed before the key leaves its current epoch.
func (l *lookahead) responsesDue() int {
	if !l.key.hasRecord() && l.evidence.mayBeRetired {
		// "No record" is the one state that can return. The responses that show it may belong after a later retirement.
		return 0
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
