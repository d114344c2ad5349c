package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the model's [rules] for an operator's actions: to evict a key's owner, and to retire (delete) a key.
//
// An apply method gets the key's state s, and an operation with its response, in. It returns the next state, and
// whether a correct store could have given that response. A response has these fields, with times in milliseconds:
//
//	in.op.Changed   whether the operation changed the key
//	in.clock        the cluster time of the operation
//	in.expiry       when the lease expires
//	in.remaining    the time left until then
//
// Most rules end in one of three helpers from step.go, which check those times: applyStillLive (the lease goes on),
// applyEndNow (this operation ends it) and applyAlreadyEnded (it had ended before).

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

// applyRepeatedEvict applies a graceful eviction of an owner that is already evicted. Changed must be false whether the
// lease is live or has ended, so only the times in the response tell those cases apart.
func (s state) applyRepeatedEvict(in *input) (state, bool) {
	switch {
	case in.op.Changed:
		return s, false
	case in.clock > in.expiry:
		return s.applyAlreadyEnded(in)
	case in.clock == in.expiry && in.remaining == 0: // in its last millisecond, the lease may be live or ended
		return s.narrowExpiry(in.expiry) // checks only that the expiry is possible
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

// floorPrevents reports whether the store must reject a retirement because the key has a floor. An owner sets the floor
// with "forget", to mark all data up to that epoch as erased. Deleting the record would lose this mark, which only
// [history.RetireWithFloor] may do.
func (s state) floorPrevents(in *input) bool {
	return s.floor > 0 && in.op.Kind == history.Retire
}

// The assume methods are for operations that got no response. Each returns the state that results if its operation
// takes effect in state s. It returns false if the operation is impossible there, or would change nothing.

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
