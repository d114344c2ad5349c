package model

import (
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// state is what the model knows of a key between two operations. A method returns a changed copy, so that the search
// for a valid order of operations can backtrack. Times are whole milliseconds of the cluster clock.
type state struct {
	epoch   uint64 // 0 if there is no record
	owner   string
	floor   uint64 // the highest epoch whose data counts as erased
	evicted bool
	// retiredEpoch is the key's last epoch before a retirement deleted its record. It is 0 while the key has a record.
	retiredEpoch uint64

	// expiry is a range, because a mutation without a response happens at an unknown time. If a renewal with a TTL of
	// 1000 happened sometime between 5400 and 5700, the expiry is in 6400..6700.
	expiry expiryRange
	// markedEnded is set once an operation has ended the lease or found it ended, whatever the clock says.
	markedEnded bool
	// clock is the latest cluster time that a committed log entry is known to have. No later operation can be before
	// it.
	clock int64

	// grants has the request IDs of the key's grants, by which the store recognizes a retried acquire.
	grants grantList
}

// withGrant returns s with a new lease.
func (s state) withGrant(epoch uint64, id acquireID, expiry expiryRange) state {
	return state{
		epoch:  epoch,
		owner:  id.owner,
		floor:  s.floor,
		expiry: expiry,
		clock:  s.clock,
		grants: s.grants.with(id),
	}
}

// withoutRecord returns s after a retirement, which deletes the record and the request IDs.
func (s state) withoutRecord() state {
	return state{retiredEpoch: s.epoch, clock: s.clock}
}

// matchesRecord reports whether a response may contain the record r in state s. It ignores the expiry, which the rules
// in step.go check. The model has no sessions, so r must not be attached to one.
func (s state) matchesRecord(r lease.Record) bool {
	sameGrant := s.epoch == r.Epoch && s.owner == r.Owner
	sameMarks := s.floor == r.ForgottenAtEpoch && s.evicted == r.Evicted
	return sameGrant && sameMarks && r.Session == 0
}

func (s state) hasRecord() bool { return s.epoch > 0 }

// leaseStatus is what the model knows of a lease at some time. If the expiry is in 6400..6700, the lease is live before
// 6400, ended after 6700, and liveOrEnded in between.
type leaseStatus int

const (
	live leaseStatus = iota
	liveOrEnded
	ended
)

func (s state) statusAt(now int64) leaseStatus {
	switch {
	case s.markedEnded, now > s.expiry.latest():
		return ended
	case now < s.expiry.earliest:
		return live
	default:
		return liveOrEnded
	}
}

// status returns the lease's status at s.clock.
func (s state) status() leaseStatus { return s.statusAt(s.clock) }

// isHeldAt reports whether the key certainly has a live lease at now.
func (s state) isHeldAt(now int64) bool { return s.hasRecord() && s.statusAt(now) == live }

// observeFreeAt applies a response that shows the key without a live lease at now. It returns false if the key is held.
func (s state) observeFreeAt(now int64) (state, bool) {
	if s.isHeldAt(now) {
		return s, false
	}
	if s.hasRecord() {
		s.markedEnded = true
		s.clock = max(s.clock, s.expiry.earliest) // the store reports an expiry only once the log has reached it
	}
	return s, true
}

// advanceUntilFree moves the clock to the earliest time at which the lease can have ended.
func (s state) advanceUntilFree() state {
	if !s.markedEnded {
		s.clock = max(s.clock, s.expiry.earliest)
	}
	return s
}

// timeRange is when an operation may have happened, including both limits.
type timeRange struct{ earliest, latest int64 }

func exactly(at int64) timeRange { return timeRange{earliest: at, latest: at} }

// advanceClock moves to the time of the next operation. It returns false if the log had already passed that time.
func (s state) advanceClock(to timeRange) (state, bool) {
	if to.latest < s.clock {
		return s, false
	}
	// Suppose that the previous operation was a renewal for 1000 without a response, and this one is at 5700. Then the
	// renewal happened by 5700, and cannot have set an expiry after 6700.
	s.expiry = s.expiry.resolvedBy(to.latest)
	s.clock = max(s.clock, to.earliest)
	return s, true
}

// narrowExpiry adopts the expiry that a response shows, and returns false if that is out of range.
func (s state) narrowExpiry(at int64) (state, bool) {
	if !s.expiry.contains(at) {
		return s, false
	}
	s.expiry = expiresAt(at)
	return s, true
}

func (s state) String() string {
	switch {
	case !s.hasRecord() && s.retiredEpoch > 0:
		return fmt.Sprintf("retired after epoch %d, clock %d ms or later", s.retiredEpoch, s.clock)
	case !s.hasRecord():
		return "never granted"
	}

	text := fmt.Sprintf("epoch %d of %q, ends at %s ms", s.epoch, s.owner, s.expiry)
	if s.markedEnded {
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
