package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for an operator's actions. Each returns the key's next state, and whether the operation is
// possible in state s. in.clock, in.expiry and in.remaining are the times in the response, in milliseconds.

// applyEvictNow applies an immediate eviction, which ends the lease.
func (r *rules) applyEvictNow(s state, in *input) (state, bool) {
	if !namesCurrentEpoch(s, in) {
		return s, false
	}
	if !in.op.Changed {
		return s.applyAlreadyEnded(in)
	}
	s.evicted = true
	return s.applyEndNow(in)
}

// applyGracefulEvict applies an eviction that forbids renewals, and lets the lease expire.
func (r *rules) applyGracefulEvict(s state, in *input) (state, bool) {
	switch {
	case !namesCurrentEpoch(s, in):
		return s, false
	case s.evicted:
		return s.applyRepeatedEvict(in)
	case !in.op.Changed:
		return s.applyAlreadyEnded(in)
	default:
		s.evicted = true
		next, ok := s.applyStillLive(in)
		return next, ok && in.remainingIsRoundedDown()
	}
}

// applyRepeatedEvict applies a graceful eviction of an evicted owner. It never changes anything, so only its times show
// whether the lease had ended.
func (s state) applyRepeatedEvict(in *input) (state, bool) {
	switch {
	case in.op.Changed:
		return s, false
	case in.clock > in.expiry:
		return s.applyAlreadyEnded(in)
	case in.clock == in.expiry && in.remaining == 0: // in its last millisecond, it may be live or ended
		return s.narrowExpiry(in.expiry)
	default:
		next, ok := s.applyStillLive(in)
		return next, ok && in.remainingIsRoundedDown()
	}
}

// applyRetire applies a retirement, which deletes the record of a free key and returns it.
func (r *rules) applyRetire(s state, in *input) (state, bool) {
	s, ok := s.advanceClock(exactly(in.clock))
	matches := s.hasRecord() && s.matchesRecord(in.op.Record)
	if !ok || !matches || s.floorPrevents(in) {
		return s, false
	}
	s, ok = s.applyAlreadyEnded(in)
	if !ok {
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
	if !namesCurrentEpoch(s, in) {
		return s, false
	}
	if s.evicted || s.status() == ended {
		return s, false
	}
	s.evicted = true
	return s, true
}

func (r *rules) assumeEvictNow(s state, in *input) (state, bool) {
	if !namesCurrentEpoch(s, in) {
		return s, false
	}
	s, ok := r.assumeEnded(s)
	if ok {
		s.evicted = true
	}
	return s, ok
}

func (r *rules) assumeRetire(s state, in *input) (state, bool) {
	if !s.hasRecord() || s.floorPrevents(in) {
		return s, false
	}
	return s.advanceUntilFree().withoutRecord(), true
}
