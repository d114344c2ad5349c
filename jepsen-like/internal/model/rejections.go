package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for operations that the store has rejected. A rejection changes no record, but it contains
// the current one, which the model learns from. After a renewal without a response, for example, the model knows only a
// range for the expiry. narrowExpiry() checks that the reported expiry is in that range, and adopts it.
//
// Each apply method gets the key's state s and an operation, the parameter "in". It returns the next state, and whether
// a correct store could have given that rejection. Times are milliseconds of the cluster clock.

// applyHeld applies an operation that was rejected because the key is held.
func (r *rules) applyHeld(s state, in *input) (state, bool) {
	// The lease must be live. The retry of a granted acquire never gets this rejection.
	free := s.markedEnded || !s.hasRecord()
	if free || in.remaining < 1 || r.isRetry(s, in) {
		return s, false
	}
	return s.applyLiveRejection(in)
}

// applyLiveRejection applies a rejection that shows a live lease. A rejection has no clock reading, but its expiry
// minus its remaining time gives one, to within a millisecond.
func (s state) applyLiveRejection(in *input) (state, bool) {
	clock := in.expiry - in.remaining
	s, ok := s.advanceClock(timeRange{earliest: clock, latest: clock + 1})
	if !ok {
		return s, false
	}
	return s.narrowExpiry(in.expiry)
}

// applyLost applies an operation that was rejected because its grant is not the live one.
func (r *rules) applyLost(s state, in *input) (state, bool) {
	if in.remaining > 0 {
		if s.markedEnded || !s.hasRecord() || !r.lostWhileAlive(s, in) {
			return s, false
		}
		return s.applyLiveRejection(in)
	}

	// No time remains, so the lease has ended. The response does not say how long ago, so the time of the rejection has
	// no upper bound, which farFuture stands for.
	if !r.lostAfterEnd(s, in) {
		return s, false
	}
	// Widen the range of expiries by what a mutation without a response may have added. The reported expiry must be in
	// that range.
	s.expiry = s.expiry.resolvedBy(farFuture)
	s, ok := s.narrowExpiry(in.expiry)
	if !ok {
		return s, false
	}
	return s.observeFreeAt(farFuture)
}

// lostWhileAlive reports whether the store may reject the operation as lost while the key's lease is live.
func (r *rules) lostWhileAlive(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire:
		// Only a retry is rejected as lost: there must be a grant with its owner and request ID. That grant
		// must also have been evicted, or replaced by a later one.
		return (s.evicted || !s.grants.isLatest(in.id)) && s.grants.contains(in.id)
	case history.Renew:
		return s.evicted || !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default:
		return !namesCurrentGrant(s, in)
	}
}

// lostAfterEnd reports whether the store may reject the operation as lost after the key's lease has ended.
func (r *rules) lostAfterEnd(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire:
		return s.grants.contains(in.id)
	case history.Release: // releasing one's own ended lease succeeds
		return !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default:
		return true
	}
}
