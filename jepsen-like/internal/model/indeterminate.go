package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// possible applies an indeterminate operation, and returns false if it would have no effect here.
// An operation that never takes effect is linearized after endOfHistory.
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

func (r *rules) mayAcquire(s state, in *input) (state, bool) {
	epoch := s.epoch + 1
	if s.epoch == 0 {
		epoch = r.evidence.beginning(s.least, r.bases, in.skip)
	} else if in.skip > 0 {
		return s, false // the variant without a skip covers this case
	}
	if !r.mayGrant(s, far) || !r.evidence.allows(epoch, in) || !in.ownID && s.remembers(in.op.Owner, in.id, r.remembered) {
		return s, false
	}
	if !s.over {
		s.now = max(s.now, s.from) // the previous lease must have expired
	}
	s = s.granted(epoch, in.op.Owner, in.id)
	s.from = s.now + in.ttl
	s.until = s.now + in.ttl
	s.open = in.ttl
	s.openBy = far
	return s, true
}

func (r *rules) mayRenew(s state, in *input) (state, bool) {
	last := s.latestEnd()
	if !mine(s, in) || s.evicted || s.over || s.now > last {
		return s, false
	}
	s.from = max(s.from, s.now+in.ttl)
	if r.lookahead && !r.evidence.endOf(s.epoch, s.from, s.alive) {
		return s, false
	}
	if s.open >= 0 {
		s.open, s.openBy = max(s.open, in.ttl), max(s.openBy, last)
	} else {
		s.open = in.ttl
		s.openBy = last
	}
	s.until = max(s.until, s.from)
	return s, true
}

func (r *rules) mayRelease(s state, in *input) (state, bool) {
	if !mine(s, in) {
		return s, false
	}
	return r.mayEnd(s)
}

// mayEnd ends the lease at an instant that has to be inferred.
func (r *rules) mayEnd(s state) (state, bool) {
	last := s.latestEnd()
	if s.over || s.now > last || r.lookahead && s.alive < r.evidence.aliveOf(s.epoch) {
		return s, false
	}
	s.from = s.now
	s.until = s.now
	s.over = true
	s.open = 0
	s.openBy = last
	return s, true
}

func (r *rules) mayForget(s state, in *input) (state, bool) {
	if !mine(s, in) || s.over || s.now > s.latestEnd() || s.floor == s.epoch {
		return s, false
	}
	s.floor = s.epoch
	return s, true
}
