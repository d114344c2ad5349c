package model

import (
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// state is what the model knows of a key between two operations. It is a value: a method returns a changed
// copy, so that the search can go back. Times are whole milliseconds of the cluster clock.
type state struct {
	epoch   uint64 // 0 if there is no record
	owner   string
	floor   uint64 // the highest epoch whose data counts as erased
	evicted bool
	// retiredEpoch is, without a record, the epoch that the key had before it was retired.
	retiredEpoch uint64

	expiry expiryRange
	// markedEnded is set once an operation has ended the lease or found it ended, whatever the clock says.
	markedEnded bool
	// clock is the latest time that the log is known to have reached.
	clock int64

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

// matchesRecord reports whether a response may contain the record r in state s. The rule of each operation checks the
// expiry.
func (s state) matchesRecord(r lease.Record) bool {
	sameGrant := s.epoch == r.Epoch && s.owner == r.Owner
	sameMarks := s.floor == r.ForgottenAtEpoch && s.evicted == r.Evicted
	return sameGrant && sameMarks && r.Session == 0
}

// hasEnded reports whether the lease has certainly ended.
func (s state) hasEnded() bool { return s.markedEnded || s.clock > s.expiry.latest() }

// mayHaveEndedBy reports whether the lease can have ended at now or earlier.
func (s state) mayHaveEndedBy(now int64) bool { return s.markedEnded || now >= s.expiry.earliest }

// mayBeFreeAt reports whether the key can be without a live lease at now.
func (s state) mayBeFreeAt(now int64) bool { return s.epoch == 0 || s.mayHaveEndedBy(now) }

// markEndedBy records that the lease ended no later than now. It returns false if the lease lasts longer.
func (s state) markEndedBy(now int64) (state, bool) {
	if s.epoch == 0 {
		return s, true
	}
	if !s.mayHaveEndedBy(now) {
		return s, false
	}
	s.markedEnded = true
	s.clock = max(s.clock, s.expiry.earliest)
	return s, true
}

// advanceUntilFree moves the clock to the earliest time at which the lease can have ended.
func (s state) advanceUntilFree() state {
	if !s.markedEnded {
		s.clock = max(s.clock, s.expiry.earliest)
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
	s.expiry = s.expiry.resolvedBy(clock + slack)
	s.clock = max(s.clock, clock)
	return s, true
}

// narrowExpiry narrows the expiry to at, and returns false if that is out of range.
func (s state) narrowExpiry(at int64) (state, bool) {
	if !s.expiry.contains(at) {
		return s, false
	}
	s.expiry = expiresAt(at)
	return s, true
}

func (s state) String() string {
	switch {
	case s.epoch == 0 && s.retiredEpoch > 0:
		return fmt.Sprintf("retired after epoch %d, clock %d ms or later", s.retiredEpoch, s.clock)
	case s.epoch == 0:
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
