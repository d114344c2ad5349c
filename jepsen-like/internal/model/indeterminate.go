package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// assumeEffect serves the search for a valid order of operations. Its input is an operation without a response, and it
// returns the state that results if that operation takes effect right after state s. It returns false if that is
// impossible or would change nothing. The search then tries the operation later in the order.
//
// The time of the effect is unknown. It is no earlier than s.clock, the latest time that the log is known to
// have reached. So the new expiry is a range, which the state describes with these fields:
//
//	minExpiry   the earliest that the lease can expire
//	pendingBy   the latest time at which the operation can have taken effect
//	pendingTTL  how long the lease lasts from that effect
//	maxExpiry   the latest expiry apart from pendingBy + pendingTTL; latestExpiry() combines the two
//
// For example, the clock is at 5400 ms, the lease expires at 6000, and a renewal for 1000 gets no response. If
// it took effect, it did so between 5400 and 6000, so the lease now expires between 6400 and 7000. The state
// records that as minExpiry 6400, pendingBy 6000 and pendingTTL 1000.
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
	// A key without a record starts one above a base, an epoch at which some key was retired. With the bases 3 and 8,
	// this acquire may have got epoch 4 or 9. The search tries each with a copy of the acquire, numbered from 0 by
	// basesToSkip. A key with a record has only one next epoch, so it needs only copy 0.
	epoch := s.epoch + 1
	if s.epoch == 0 {
		epoch = r.evidence.startingEpoch(s.retiredEpoch, r.bases, in.basesToSkip)
	} else if in.basesToSkip > 0 {
		return s, false
	}
	// The grant may be arbitrarily late. It must not contradict any response, or reuse a request ID.
	if !r.mayGrant(s, farFuture) || !r.evidence.allowsGrant(epoch, in) || r.isRetry(s, in) {
		return s, false
	}
	if !s.knownEnded {
		s.clock = max(s.clock, s.minExpiry) // the previous lease must have expired
	}
	s = s.withGrant(epoch, in.op.Owner, in.id)
	s.minExpiry = s.clock + in.ttl
	s.maxExpiry = s.clock + in.ttl
	s.pendingTTL = in.ttl
	s.pendingBy = farFuture
	return s, true
}

// assumeRenew extends the lease, at any time before it would have expired.
func (r *rules) assumeRenew(s state, in *input) (state, bool) {
	previousExpiry := s.latestExpiry()
	if !namesCurrentGrant(s, in) || s.evicted || s.hasEnded() {
		return s, false
	}
	s.minExpiry = max(s.minExpiry, s.clock+in.ttl)
	// Renewals never shorten a lease, so a response that shows the expiry 6000 cannot follow a renewal to 6400. Give up
	// if such a response is not in the order yet. r.lookahead enables this shortcut.
	if r.lookahead && !r.evidence.mayExtendTo(s.epoch, s.minExpiry, s.placedLive) {
		return s, false
	}
	if s.pendingTTL != nonePending {
		// Another operation is pending too, so the range must cover both.
		s.pendingTTL = max(s.pendingTTL, in.ttl)
		s.pendingBy = max(s.pendingBy, previousExpiry)
	} else {
		s.pendingTTL = in.ttl
		s.pendingBy = previousExpiry
	}
	s.maxExpiry = max(s.maxExpiry, s.minExpiry)
	return s, true
}

func (r *rules) assumeRelease(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) {
		return s, false
	}
	return r.assumeEnded(s)
}

// assumeEnded ends the lease at an unknown time between s.clock and its expiry, as a release does. It fails if the
// lease has already ended, or if a response that shows it as live has yet to follow (mustStayAlive).
func (r *rules) assumeEnded(s state) (state, bool) {
	previousExpiry := s.latestExpiry()
	if s.hasEnded() || r.mustStayAlive(s) {
		return s, false
	}
	s.minExpiry = s.clock
	s.maxExpiry = s.clock
	s.knownEnded = true
	s.pendingTTL = 0 // the lease ends at the very time of the operation
	s.pendingBy = previousExpiry
	return s, true
}

// assumeForget raises the floor to the current epoch.
func (r *rules) assumeForget(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) || s.hasEnded() || s.floor == s.epoch {
		return s, false
	}
	s.floor = s.epoch
	return s, true
}
