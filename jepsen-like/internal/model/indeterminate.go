package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// possible applies an indeterminate operation, and returns false if it would have no effect here.
// Such an operation has no response, so its time is unknown, and the lease's expiry becomes a range.
// An operation that never takes effect is linearized after endOfHistory.
//
// For example, the clock is at 5400, the lease expires at 6000, and a renewal for 1000 gets no response. If it
// took effect, it did so between 5400 and 6000, so the lease now expires between 6400 and 7000. The state
// records that as minExpiry 6400, pendingBy 6000 and pendingTTL 1000.
func (r *rules) possible(s state, in *input) (state, bool) {
	switch in.op.Kind {
	case history.Acquire:
		return r.mayAcquire(s, in)
	case history.Renew:
		return r.mayRenew(s, in)
	case history.Release:
		return r.mayRelease(s, in)
	case history.Evict:
		return r.mayEvict(s, in)
	case history.EvictNow:
		return r.mayEvictNow(s, in)
	case history.Retire, history.RetireWithFloor:
		return r.mayRetire(s, in)
	default:
		return r.mayForget(s, in)
	}
}

// mayAcquire grants the next epoch, at any time after the previous lease has ended.
func (r *rules) mayAcquire(s state, in *input) (state, bool) {
	epoch := s.epoch + 1
	if s.epoch == 0 {
		epoch = r.evidence.beginning(s.least, r.bases, in.skip)
	} else if in.skip > 0 {
		return s, false // the variant without a skip covers this case
	}
	if !r.mayGrant(s, far) || !r.evidence.allows(epoch, in) || r.isRetry(s, in) {
		return s, false
	}
	if !s.over {
		s.now = max(s.now, s.minExpiry) // the previous lease must have expired
	}
	s = s.granted(epoch, in.op.Owner, in.id)
	s.minExpiry = s.now + in.ttl
	s.maxExpiry = s.now + in.ttl
	s.pendingTTL = in.ttl
	s.pendingBy = far
	return s, true
}

// mayRenew extends the lease, at any time before it would have expired.
func (r *rules) mayRenew(s state, in *input) (state, bool) {
	last := s.latestEnd()
	if !namesCurrentGrant(s, in) || s.evicted || s.hasEnded() {
		return s, false
	}
	s.minExpiry = max(s.minExpiry, s.now+in.ttl)
	if r.lookahead && !r.evidence.mayExpireFrom(s.epoch, s.minExpiry, s.alive) {
		return s, false
	}
	if s.pendingTTL != nonePending {
		s.pendingTTL = max(s.pendingTTL, in.ttl)
		s.pendingBy = max(s.pendingBy, last)
	} else {
		s.pendingTTL = in.ttl
		s.pendingBy = last
	}
	s.maxExpiry = max(s.maxExpiry, s.minExpiry)
	return s, true
}

func (r *rules) mayRelease(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) {
		return s, false
	}
	return r.mayEnd(s)
}

// mayEnd ends the lease at an instant that has to be inferred.
func (r *rules) mayEnd(s state) (state, bool) {
	last := s.latestEnd()
	if s.hasEnded() || r.mustStayAlive(s) {
		return s, false
	}
	s.minExpiry = s.now
	s.maxExpiry = s.now
	s.over = true
	s.pendingTTL = 0
	s.pendingBy = last
	return s, true
}

func (r *rules) mayForget(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) || s.hasEnded() || s.floor == s.epoch {
		return s, false
	}
	s.floor = s.epoch
	return s, true
}
