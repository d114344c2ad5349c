package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for operations that the store has rejected. A rejection changes no record, but it
// contains the current one, and so narrows what the state can be.

// held applies an operation that was rejected because the key is held.
func (r *rules) held(s state, in *input) (state, bool) {
	free := s.over || s.epoch == 0
	if free || in.remaining < 1 || r.isRetry(s, in) {
		return s, false
	}
	return s.shownAlive(in)
}

// shownAlive applies a rejection that shows a live lease. A rejection has no clock reading, but its expiry
// minus its remaining time gives one, to within a millisecond.
func (s state) shownAlive(in *input) (state, bool) {
	s, ok := s.decide(in.until-in.remaining, 1)
	if !ok {
		return s, false
	}
	return s.expiresAt(in.until)
}

// lost applies an operation that was rejected because its grant is not the live one.
func (r *rules) lost(s state, in *input) (state, bool) {
	if in.remaining > 0 {
		if s.over || s.epoch == 0 || !r.lostWhileAlive(s, in) {
			return s, false
		}
		return s.shownAlive(in)
	}

	// No time remains, so the lease has ended. The response does not say how long ago, so the clock's only
	// upper limit is far.
	if !r.lostWhileOver(s, in) {
		return s, false
	}
	s, ok := s.settle(far).expiresAt(in.until)
	if !ok {
		return s, false
	}
	return s.overBy(far)
}

// lostWhileAlive reports whether the store may reject in as lost while the key's lease is live.
func (r *rules) lostWhileAlive(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire:
		// Only a retry is rejected as lost, and only if its grant was evicted or is an earlier one.
		return (s.evicted || !s.isCurrent(in.op.Owner, in.id)) && s.remembers(in.op.Owner, in.id, 0)
	case history.Renew:
		return s.evicted || !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default:
		return !namesCurrentGrant(s, in)
	}
}

// lostWhileOver reports whether the store may reject in as lost after the key's lease has ended.
func (r *rules) lostWhileOver(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire:
		return s.remembers(in.op.Owner, in.id, 0)
	case history.Release: // releasing one's own ended lease succeeds
		return !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default:
		return true
	}
}
