package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// An operation without a response may or may not have taken effect. The linearizability check searches for an order of
// a key's operations that explains all responses, so it tries such an operation at different places in that order. This
// file computes what the operation would have done at a given place.

// assumeEffect returns the state that results if the operation in takes effect right after state s. It returns false if
// the effect is impossible there, or would change nothing.
//
// The time of the effect is unknown, except that it is no earlier than s.clock. So the new expiry is an [expiryRange].
// For example, if the clock is at 5400 and the lease expires at 6000, a renewal for 1000 makes it expire in 6400..7000.
func (r *rules) assumeEffect(s state, in *input) (state, bool) {
	switch in.op.Kind {
	case history.Acquire:
		return r.assumeAcquire(s, in)
	case history.Renew:
		return r.assumeRenew(s, in)
	case history.Release:
		return r.assumeRelease(s, in)
	case history.Evict:
		return r.assumeEvict(s, in)
	case history.EvictNow:
		return r.assumeEvictNow(s, in)
	case history.Retire, history.RetireWithFloor:
		return r.assumeRetire(s, in)
	default:
		return r.assumeForget(s, in)
	}
}

// assumeAcquire grants the next epoch, at any time after the previous lease has ended.
func (r *rules) assumeAcquire(s state, in *input) (state, bool) {
	epoch, ok := r.assumedEpoch(s, in)
	if !ok {
		return s, false
	}
	// The grant may be arbitrarily late, so the key only has to become free eventually. neverFree is only a safeguard:
	// it takes a lease that outlasts farFuture, which is later than any time in a history.
	neverFree := s.isHeldAt(farFuture)
	// Two more things rule the grant out:
	//   - The evidence, a summary of all responses. For example, a response shows this epoch with another owner.
	//   - An earlier grant with this request ID. The store treats the acquire as a retry, and grants no new epoch.
	if neverFree || !r.evidence.allowsGrant(epoch, in.op.Owner) || r.isRetry(s, in) {
		return s, false
	}
	s = s.advanceUntilFree()
	return s.withGrant(epoch, in.id, grantedSince(s.clock, in.ttl)), true
}

// assumedEpoch returns the epoch to grant to an acquire without a response.
//
// A key without a record starts one above the highest epoch of any key that has been retired (deleted) by then. Suppose
// that a run retires other keys at the epochs 3 and 8. This key then starts at 9 after both retirements, at 4 after
// only the first, and at 1 before either. The search gets a copy of the acquire for each case, with in.epochChoice 0, 1
// and 2. The result is false if there is no epoch for this copy.
func (r *rules) assumedEpoch(s state, in *input) (uint64, bool) {
	if !s.hasRecord() {
		return r.starts.nthHighest(in.epochChoice, s.retiredEpoch)
	}
	return s.epoch + 1, in.epochChoice == 0 // a key with a record has only one next epoch
}

// assumeRenew extends the lease, at any time before it would have expired.
func (r *rules) assumeRenew(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) || s.evicted || s.status() == ended {
		return s, false
	}
	s.expiry = s.expiry.renewedSince(s.clock, in.ttl)
	return s, true
}

func (r *rules) assumeRelease(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) {
		return s, false
	}
	return r.assumeEnded(s)
}

// assumeEnded ends a live lease at an unknown time between s.clock and its expiry, as a release does.
func (r *rules) assumeEnded(s state) (state, bool) {
	if s.status() == ended {
		return s, false
	}
	s.expiry = s.expiry.releasedSince(s.clock)
	// The new range, such as 5400..6000, would still let a later operation find the lease live at 5700. But that
	// operation follows the release, so the lease has ended whatever its time is.
	s.markedEnded = true
	return s, true
}

// assumeForget raises the floor, the highest epoch whose data counts as erased, to the current epoch.
func (r *rules) assumeForget(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) || s.status() == ended || s.floor == s.epoch {
		return s, false
	}
	s.floor = s.epoch
	return s, true
}
