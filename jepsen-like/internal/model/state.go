package model

import (
	"fmt"
	"hash/maphash"
	"math"
)

// state is a key between two operations. Times are whole milliseconds, rounded down.
// It is a value: steps make new ones.
type state struct {
	epoch   uint64 // 0 if there is no record
	owner   string
	floor   uint64
	evicted bool
	// least is, without a record, the epoch that the key had before it was retired.
	least uint64

	// The lease expires between minExpiry and maxExpiry. They are equal once a response shows the expiry.
	minExpiry, maxExpiry int64
	// An indeterminate mutation is pending until the next response with a known time limits when it
	// happened. It happened no later than pendingBy, and moved the expiry to at most pendingTTL after
	// its own time. pendingTTL is nonePending if there is no such mutation.
	pendingTTL, pendingBy int64
	// over is set if the lease is known to have ended.
	over bool
	// now is a lower bound of the log's clock.
	now int64

	grants     *grant // of all epochs, the latest first
	grantsHash uint64 // a hash of grants

	// decided counts the mutations with known times so far. shown and alive count the responses
	// with the current epoch.
	decided, shown, alive int
	// ended is set after the end of the history.
	ended bool
}

// grant is one grant and those before it.
type grant struct {
	epoch     uint64
	owner, id string
	before    *grant
}

const (
	// far is later than any time in a history, and small enough that adding to it does not overflow.
	far = math.MaxInt64 / 4
	// nonePending is the only negative value of state.pendingTTL.
	nonePending = -1
)

func initial() state { return state{pendingTTL: nonePending} }

var seed = maphash.MakeSeed()

func (s state) hash() uint64 {
	s.grants = nil
	return maphash.Comparable(seed, s)
}

// equal compares two states. Their grants are compared by grantsHash, not by address.
func (s state) equal(other state) bool {
	s.grants = nil
	other.grants = nil
	return s == other
}

// granted returns s with an epoch granted.
func (s state) granted(epoch uint64, owner, id string) state {
	s.epoch = epoch
	s.owner = owner
	s.evicted = false
	s.least = 0
	s.grants = &grant{epoch: s.epoch, owner: owner, id: id, before: s.grants}
	s.grantsHash = maphash.Comparable(seed, [2]any{s.grantsHash, [2]string{owner, id}})
	s.shown = 0
	s.alive = 0
	s.over = false
	s.pendingTTL = nonePending
	return s
}

// retired returns s without its record, and without the request ids.
func (s state) retired() state {
	return state{least: s.epoch, pendingTTL: nonePending, now: s.now, decided: s.decided, ended: s.ended}
}

// isCurrent reports whether owner and id match the current grant.
func (s state) isCurrent(owner, id string) bool {
	if id == "" || s.grants == nil {
		return false
	}
	return s.grants.owner == owner && s.grants.id == id
}

// remembers reports whether owner and id match a recent grant, including the current one. most
// limits the number of grants; 0 means all.
func (s state) remembers(owner, id string, most int) bool {
	if id == "" {
		return false
	}
	n := 0
	for g := s.grants; g != nil; g = g.before {
		n++
		if most != 0 && n > most {
			break
		}
		if g.owner == owner && g.id == id {
			return true
		}
	}
	return false
}

// latestEnd returns the latest instant at which the lease may end.
func (s state) latestEnd() int64 {
	if s.pendingTTL == nonePending {
		return s.maxExpiry
	}
	return max(s.maxExpiry, s.pendingBy+s.pendingTTL)
}

// hasEnded reports whether the lease has certainly ended by the log's clock.
func (s state) hasEnded() bool { return s.over || s.now > s.latestEnd() }

// endedBefore reports whether the lease has certainly ended before now. No mutation may be pending.
func (s state) endedBefore(now int64) bool { return s.over || now > s.maxExpiry }

// settle takes into account that the log's clock is at most now.
func (s state) settle(now int64) state {
	if s.pendingTTL != nonePending {
		s.maxExpiry = max(s.maxExpiry, min(now, s.pendingBy)+s.pendingTTL)
		s.pendingTTL = nonePending
	}
	return s
}

// decide advances the log's clock to a time in [now, now+slack]. It returns false if the clock
// would decrease.
func (s state) decide(now, slack int64) (state, bool) {
	if now+slack < s.now {
		return s, false
	}
	s = s.settle(now + slack)
	s.now = max(s.now, now)
	return s, true
}

// expiresAt narrows the expiry to at, and returns false if that is out of range.
func (s state) expiresAt(at int64) (state, bool) {
	if at < s.minExpiry || at > s.maxExpiry {
		return s, false
	}
	s.minExpiry = at
	s.maxExpiry = at
	return s, true
}

func (s state) String() string {
	switch {
	case s.epoch == 0 && s.least > 0:
		return fmt.Sprintf("retired after epoch %d, clock %d ms or later", s.least, s.now)
	case s.epoch == 0:
		return "never granted"
	}

	end := fmt.Sprint(s.minExpiry)
	if last := s.latestEnd(); last != s.minExpiry {
		end = fmt.Sprintf("%d..%d", s.minExpiry, last)
		if last >= far {
			end = fmt.Sprintf("%d or later", s.minExpiry)
		}
	}

	text := fmt.Sprintf("epoch %d of %q, ends at %s ms", s.epoch, s.owner, end)
	if s.over {
		text += " (over)"
	}
	if s.evicted {
		text += ", evicted"
	}
	if s.floor > 0 {
		text += fmt.Sprintf(", floor %d", s.floor)
	}
	return text + fmt.Sprintf(", clock %d ms or later", s.now)
}
