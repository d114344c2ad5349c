package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for operations that the store has rejected. There are two rejections: "held" says that the
// key has a live lease, and "lost" says that the caller's own lease is no longer valid.
//
// Each apply method gets the key's state s and the rejected operation, in. It returns the next state, and whether a
// correct store could have given that rejection.
//
// A rejection does not change the key, but the model learns from it, because it shows the lease's expiry (in.expiry)
// and remaining time (in.remaining). For example, after a renewal without a response, the model may know only that the
// expiry is in 6400..6700. A rejection that shows 6500 narrows that range to 6500, and one that shows 6800 is invalid.
// Times are milliseconds of the cluster clock.

// applyHeld applies an operation that was rejected because the key is held.
func (r *rules) applyHeld(s state, in *input) (state, bool) {
	if s.isKnownFree() || in.remaining < 1 {
		return s, false
	}
	if r.isRetry(s, in) { // the retry of a granted acquire must get its grant again, or be rejected as lost
		return s, false
	}
	return s.applyLiveRejection(in)
}

// isKnownFree reports whether the key has no lease, or an earlier operation has shown that its lease has ended.
func (s state) isKnownFree() bool { return s.markedEnded || !s.hasRecord() }

// applyLiveRejection applies a rejection that shows a live lease. A rejection does not say when it happened, but that
// follows from it: with an expiry of 6500 and 400 remaining, the time was 6100, to within a millisecond.
func (s state) applyLiveRejection(in *input) (state, bool) {
	clock := in.expiry - in.remaining
	s, ok := s.advanceClock(timeRange{earliest: clock, latest: clock + 1})
	if !ok {
		return s, false
	}
	return s.narrowExpiry(in.expiry)
}

// applyLost applies an operation that was rejected as lost. The rejection shows the key's latest lease, which can be
// another owner's.
func (r *rules) applyLost(s state, in *input) (state, bool) {
	if in.remaining > 0 {
		if s.isKnownFree() || !r.mayRejectWhileLive(s, in) {
			return s, false
		}
		return s.applyLiveRejection(in)
	}
	if !r.mayRejectAfterEnd(s, in) {
		return s, false
	}
	return s.applyEndedRejection(in)
}

// applyEndedRejection applies a rejection that shows an ended lease. With no time remaining, its own time does not
// follow from it. So it can have happened arbitrarily late, and so can an earlier mutation without a response.
func (s state) applyEndedRejection(in *input) (state, bool) {
	s.expiry = s.expiry.resolvedBy(farFuture)
	s, ok := s.narrowExpiry(in.expiry)
	if !ok {
		return s, false
	}
	return s.observeFreeAt(farFuture)
}

// mayRejectWhileLive reports whether the store may reject the operation as lost while the key's lease is live.
func (r *rules) mayRejectWhileLive(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire:
		// Only a retry is rejected as lost: there must be a grant with its owner and request ID. That grant
		// must also have been evicted, or replaced by a later one.
		wasGranted := s.grants.contains(in.id)
		wasReplaced := !s.grants.isLatest(in.id)
		return wasGranted && (s.evicted || wasReplaced)
	case history.Renew:
		return s.evicted || !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default:
		return !namesCurrentGrant(s, in)
	}
}

// mayRejectAfterEnd reports whether the store may reject the operation as lost after the key's lease has ended.
func (r *rules) mayRejectAfterEnd(s state, in *input) bool {
	switch in.op.Kind {
	case history.Acquire: // it must be the retry of a granted acquire
		return s.grants.contains(in.id)
	case history.Release: // releasing one's own ended lease succeeds
		return !namesCurrentGrant(s, in)
	case history.Evict, history.EvictNow:
		return s.epoch != in.op.Epoch
	default: // an ended lease cannot be renewed or used, not even by its owner
		return true
	}
}
