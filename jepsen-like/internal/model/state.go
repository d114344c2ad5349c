package model

import (
	"fmt"
	"hash/maphash"
	"math"
)

// state is what the model knows of a key between two operations. It is a value: a method returns a changed
// copy, so that the search can go back. Times are whole milliseconds of the cluster clock.
//
// After a mutation without a response, the expiry is uncertain. For example:
//
//	                                 minExpiry  maxExpiry  pendingBy  pendingTTL
//	the clock is at 5400                  6000       6000          -           -
//	a renewal for 1000, no response       6400       6400       6000        1000
//	the next response has clock 5700      6400       6700          -           -
//	and it shows the expiry 6550          6550       6550          -           -
//
// The third row is the work of resolvePending, and the fourth that of narrowExpiry.
type state struct {
	epoch   uint64 // 0 if there is no record
	owner   string
	floor   uint64
	evicted bool
	// retiredEpoch is, without a record, the epoch that the key had before it was retired.
	retiredEpoch uint64

	// The lease expires between minExpiry and maxExpiry. They are equal once a response shows the expiry.
	minExpiry, maxExpiry int64
	// A mutation without a response is pending until the next response limits when it happened. It happened at some
	// time t <= pendingBy, and made the lease last until t + pendingTTL. maxExpiry does not include it yet. pendingTTL
	// is nonePending if there is no such mutation.
	pendingTTL, pendingBy int64
	// knownEnded is set if the lease has certainly ended, even if s.clock has not passed the expiry.
	knownEnded bool
	// clock is the latest time that the log is known to have reached.
	clock int64

	grants     *grant // of all epochs, the latest first
	grantsHash uint64 // a hash of grants

	// The search builds an order by "placing" one operation after another. These count what it has placed so far. The
	// rules compare them with the totals of the history, to abandon an order that has left out a response.
	placedMutations int // successful mutations
	placedResponses int // responses that show the current epoch
	placedLive      int // those of them that show its lease as live

	// historyEnded is set once all responses have been placed. Any further operations have no effect.
	historyEnded bool
}

// grant is an element of a linked list, which states share. id is the request ID of the acquire.
type grant struct {
	epoch     uint64
	owner, id string
	before    *grant
}

const (
	// farFuture is later than any time in a history, and small enough that adding to it does not overflow.
	farFuture = math.MaxInt64 / 4
	// nonePending is the only negative value of state.pendingTTL.
	nonePending = -1
	// allGrants tells state.remembers to search without a limit.
	allGrants = 0
)

func initial() state { return state{pendingTTL: nonePending} }

var hashSeed = maphash.MakeSeed()

// hash lets porcupine recognize a state that it has visited. grantsHash stands in for the list of grants.
func (s state) hash() uint64 {
	s.grants = nil
	return maphash.Comparable(hashSeed, s)
}

// equal compares two states. Their grants are compared by grantsHash, not by address.
func (s state) equal(other state) bool {
	s.grants = nil
	other.grants = nil
	return s == other
}

// withGrant returns s with a new grant. The caller sets the expiry.
func (s state) withGrant(epoch uint64, owner, id string) state {
	s.epoch = epoch
	s.owner = owner
	s.evicted = false
	s.retiredEpoch = 0
	s.grants = &grant{epoch: s.epoch, owner: owner, id: id, before: s.grants}
	s.grantsHash = maphash.Comparable(hashSeed, [2]any{s.grantsHash, [2]string{owner, id}})
	s.placedResponses = 0
	s.placedLive = 0
	s.knownEnded = false
	s.pendingTTL = nonePending
	return s
}

// withoutRecord returns s after a retirement, which deletes the record and the request IDs.
func (s state) withoutRecord() state {
	return state{
		retiredEpoch:    s.epoch,
		pendingTTL:      nonePending,
		clock:           s.clock,
		placedMutations: s.placedMutations,
		historyEnded:    s.historyEnded,
	}
}

// isCurrent reports whether owner and id match the current grant.
func (s state) isCurrent(owner, id string) bool {
	if id == "" || s.grants == nil {
		return false
	}
	return s.grants.owner == owner && s.grants.id == id
}

// remembers reports whether owner and id match one of the key's latest grants, of which it examines up to
// limit.
func (s state) remembers(owner, id string, limit int) bool {
	if id == "" {
		return false
	}
	n := 0
	for g := s.grants; g != nil; g = g.before {
		n++
		if limit != allGrants && n > limit {
			break
		}
		if g.owner == owner && g.id == id {
			return true
		}
	}
	return false
}

// latestExpiry returns the latest instant at which the lease may end.
func (s state) latestExpiry() int64 {
	if s.pendingTTL == nonePending {
		return s.maxExpiry
	}
	return max(s.maxExpiry, s.pendingBy+s.pendingTTL)
}

// hasEnded reports whether the lease has certainly ended by the log's clock.
func (s state) hasEnded() bool { return s.knownEnded || s.clock > s.latestExpiry() }

// endedBefore reports whether the lease has certainly ended before clock. No mutation may be pending.
func (s state) endedBefore(clock int64) bool { return s.knownEnded || clock > s.maxExpiry }

// resolvePending includes the pending mutation in maxExpiry, given that it happened no later than clock.
func (s state) resolvePending(clock int64) state {
	if s.pendingTTL != nonePending {
		s.maxExpiry = max(s.maxExpiry, min(clock, s.pendingBy)+s.pendingTTL)
		s.pendingTTL = nonePending
	}
	return s
}

// The values of advanceClock's slack.
const (
	exactTime     = 0 // the response has the time
	roundingSlack = 1 // the time was computed from two rounded values
)

// advanceClock moves to an operation that happened between clock and clock+slack. It returns false if the log
// had already passed that time.
func (s state) advanceClock(clock, slack int64) (state, bool) {
	if clock+slack < s.clock {
		return s, false
	}
	s = s.resolvePending(clock + slack)
	s.clock = max(s.clock, clock)
	return s, true
}

// narrowExpiry narrows the expiry to at, and returns false if that is out of range.
func (s state) narrowExpiry(at int64) (state, bool) {
	if at < s.minExpiry || at > s.maxExpiry {
		return s, false
	}
	s.minExpiry = at
	s.maxExpiry = at
	return s, true
}

func (s state) String() string {
	switch {
	case s.epoch == 0 && s.retiredEpoch > 0:
		return fmt.Sprintf("retired after epoch %d, clock %d ms or later", s.retiredEpoch, s.clock)
	case s.epoch == 0:
		return "never granted"
	}

	end := fmt.Sprint(s.minExpiry)
	if last := s.latestExpiry(); last != s.minExpiry {
		end = fmt.Sprintf("%d..%d", s.minExpiry, last)
		if last >= farFuture {
			end = fmt.Sprintf("%d or later", s.minExpiry)
		}
	}

	text := fmt.Sprintf("epoch %d of %q, ends at %s ms", s.epoch, s.owner, end)
	if s.knownEnded {
		text += " (over)"
	}
	if s.evicted {
		text += ", evicted"
	}
	if s.floor > 0 {
		text += fmt.Sprintf(", floor %d", s.floor)
	}
	return text + fmt.Sprintf(", clock %d ms or later", s.clock)
}
