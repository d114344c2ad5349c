package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// evicted applies an acknowledged eviction.
func (r *rules) evicted(s state, in *input) (state, bool) {
	immediate := in.op.Kind == history.EvictNow
	switch {
	case s.epoch == 0 || s.epoch != in.op.Epoch:
		return s, false
	case !in.op.Changed && (immediate || !s.evicted || in.now > in.until):
		return s.foundOver(in)
	case !in.op.Changed && in.now == in.until && in.remaining == 0: // expired, or about to
		return s.ends(in.until)
	case s.over || in.now > s.until || in.op.Changed && s.evicted && !immediate:
		return s, false
	}
	s.evicted = true
	if immediate {
		if in.until != in.now || in.remaining != 0 || r.lookahead && s.alive < r.evidence.aliveOf(s.epoch) {
			return s, false
		}
		s.from = in.now
		s.until = in.now
		s.over = true
		return s, true
	}
	s.from = max(s.from, in.now)
	s, ok := s.ends(in.until)
	left := s.from - in.now
	return s, ok && (in.remaining == left || in.remaining == max(0, left-1))
}

// foundOver applies an operation that found the lease already ended.
func (s state) foundOver(in *input) (state, bool) {
	s, ok := s.ends(in.until)
	if !ok || !s.over && in.now < s.from || in.remaining != 0 {
		return s, false
	}
	s.over = true
	return s, true
}

// retired applies a retirement that returned the last record.
func (r *rules) retired(s state, in *input) (state, bool) {
	s, ok := s.decide(in.now, 0)
	if !ok || s.epoch == 0 || !s.shows(in.op.Record) || s.floor > 0 && in.op.Kind == history.Retire {
		return s, false
	}
	s, ok = s.foundOver(in)
	if !ok || r.lookahead && r.hasPendingResponses(s, 1) {
		return s, false
	}
	return s.retired(), true
}

func (r *rules) mayEvict(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.epoch != in.op.Epoch || s.evicted || s.over || s.now > s.latestEnd() {
		return s, false
	}
	s.evicted = true
	return s, true
}

func (r *rules) mayEvictNow(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}
	s, ok := r.mayEnd(s)
	s.evicted = s.evicted || ok
	return s, ok
}

func (r *rules) mayRetire(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.floor > 0 && in.op.Kind == history.Retire || r.lookahead && r.hasPendingResponses(s, 0) {
		return s, false
	}
	if !s.over {
		s.now = max(s.now, s.from) // the lease must have expired
	}
	return s.retired(), true
}
