package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for an operator's actions. A graceful eviction forbids renewals, and lets the lease
// expire. An immediate eviction ends the lease. A retirement deletes the record of a free key.
//
// The checker searches for an order of the operations that explains all responses, by "placing" one after another. Each
// method gets the key's state and an operation's [input]. It returns the next state, and whether the operation can be
// placed next. With r.lookahead, it also refuses a step that would leave another response with no valid place:
// mustStayAlive() forbids ending a lease that an unplaced response shows as live.
//
// in.clock, in.expiry and in.remaining are the times in the response, in milliseconds. The state knows its expiry only
// as a range, from minExpiry to maxExpiry. narrowExpiry() checks that a response is within that range, and reduces the
// range to that one value.

// applyEvict applies an acknowledged eviction.
func (r *rules) applyEvict(s state, in *input) (state, bool) {
	immediate := in.op.Kind == history.EvictNow
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}

	// An eviction changes nothing if the lease has ended, or if it is graceful and not the first.
	repeated := s.evicted && !immediate
	switch {
	case !in.op.Changed && (!repeated || in.clock > in.expiry):
		// Nothing has changed, and the reason must be that the lease had ended.
		return s.applyAlreadyEnded(in)
	case !in.op.Changed && in.clock == in.expiry && in.remaining == 0:
		// A repeated eviction in the lease's last millisecond does not show whether the lease had ended.
		return s.narrowExpiry(in.expiry)
	case s.endedBefore(in.clock), in.op.Changed && repeated:
		// Impossible: the response treats an ended lease as live, or says that a repeated eviction changed it.
		return s, false
	}

	s.evicted = true
	if immediate {
		// The lease ends at the time of the eviction.
		if in.expiry != in.clock || in.remaining != 0 || r.mustStayAlive(s) {
			return s, false
		}
		s.minExpiry = in.clock
		s.maxExpiry = in.clock
		s.knownEnded = true
		return s, true
	}

	// A graceful eviction leaves the expiry as it is. The remaining time may be rounded down.
	s.minExpiry = max(s.minExpiry, in.clock)
	s, ok := s.narrowExpiry(in.expiry)
	return s, ok && in.hasRemaining(s.minExpiry-in.clock)
}

// applyAlreadyEnded applies an operation that found the lease already ended.
func (s state) applyAlreadyEnded(in *input) (state, bool) {
	s, ok := s.narrowExpiry(in.expiry)
	stillHeld := !s.knownEnded && in.clock < s.minExpiry
	if !ok || stillHeld || in.remaining != 0 {
		return s, false
	}
	s.knownEnded = true
	return s, true
}

// applyRetire applies a retirement that returned the last record.
func (r *rules) applyRetire(s state, in *input) (state, bool) {
	s, ok := s.advanceClock(in.clock, exactTime)
	matches := s.epoch > 0 && s.matchesRecord(in.op.Record)
	if !ok || !matches || s.floorPrevents(in) {
		return s, false
	}
	s, ok = s.applyAlreadyEnded(in)
	if !ok {
		return s, false
	}

	// No later response can show the deleted record, so all but this one must have been placed.
	const thisResponse = 1
	if r.lookahead && r.hasUnplacedResponses(s, thisResponse) {
		return s, false
	}
	return s.withoutRecord(), true
}

// floorPrevents reports whether the store must reject a retirement because it would lose the key's floor, the epoch up
// to which its data counts as erased. Only [history.RetireWithFloor] may discard that.
func (s state) floorPrevents(in *input) bool {
	return s.floor > 0 && in.op.Kind == history.Retire
}

// The following methods are for operations without a response. Each assumes that its operation takes effect
// here, and returns false if that is impossible or would change nothing.

func (r *rules) assumeEvict(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}
	if s.evicted || s.hasEnded() {
		return s, false
	}
	s.evicted = true
	return s, true
}

func (r *rules) assumeEvictNow(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}
	s, ok := r.assumeEnded(s)
	if ok {
		s.evicted = true
	}
	return s, ok
}

func (r *rules) assumeRetire(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.floorPrevents(in) {
		return s, false
	}
	// All responses that show the record must come before its deletion.
	if r.lookahead && r.hasUnplacedResponses(s, 0) {
		return s, false
	}
	if !s.knownEnded {
		s.clock = max(s.clock, s.minExpiry) // the lease must have expired
	}
	return s.withoutRecord(), true
}
