package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// This file has the [rules] for an operator's actions. A graceful eviction forbids renewals, and lets the lease
// expire. An immediate one ends it. A retirement deletes the record of a free key.

// evicted applies an acknowledged eviction.
func (r *rules) evicted(s state, in *input) (state, bool) {
	immediate := in.op.Kind == history.EvictNow
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}

	// An eviction changes nothing if the lease has ended, or if it is graceful and not the first.
	repeated := s.evicted && !immediate
	switch {
	case !in.op.Changed && (!repeated || in.now > in.until):
		// Nothing has changed, and the reason must be that the lease had ended.
		return s.foundOver(in)
	case !in.op.Changed && in.now == in.until && in.remaining == 0: // expired, or about to
		return s.expiresAt(in.until)
	case s.endedBefore(in.now), in.op.Changed && repeated:
		// The response needs a live lease where there is none, or reports a change where there can be none.
		return s, false
	}

	s.evicted = true
	if immediate {
		if in.until != in.now || in.remaining != 0 || r.mustStayAlive(s) {
			return s, false
		}
		s.minExpiry = in.now
		s.maxExpiry = in.now
		s.over = true
		return s, true
	}

	// A graceful eviction leaves the expiry as it is. The remaining time may be rounded down.
	s.minExpiry = max(s.minExpiry, in.now)
	s, ok := s.expiresAt(in.until)
	left := s.minExpiry - in.now
	return s, ok && (in.remaining == left || in.remaining == max(0, left-1))
}

// foundOver applies an operation that found the lease already ended.
func (s state) foundOver(in *input) (state, bool) {
	s, ok := s.expiresAt(in.until)
	stillHeld := !s.over && in.now < s.minExpiry
	if !ok || stillHeld || in.remaining != 0 {
		return s, false
	}
	s.over = true
	return s, true
}

// retired applies a retirement that returned the last record.
func (r *rules) retired(s state, in *input) (state, bool) {
	s, ok := s.decide(in.now, 0)
	matches := s.epoch > 0 && s.shows(in.op.Record)
	if !ok || !matches || s.floorPrevents(in) {
		return s, false
	}
	s, ok = s.foundOver(in)
	if !ok || r.lookahead && r.hasPendingResponses(s, 1) {
		return s, false
	}
	return s.retired(), true
}

// floorPrevents reports whether the key's forgotten floor makes the store reject a retirement.
func (s state) floorPrevents(in *input) bool {
	return s.floor > 0 && in.op.Kind == history.Retire
}

// The following methods apply indeterminate admin operations; see [rules.possible].

func (r *rules) mayEvict(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.epoch != in.op.Epoch {
		return s, false
	}
	if s.evicted || s.hasEnded() {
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
	if ok {
		s.evicted = true
	}
	return s, ok
}

func (r *rules) mayRetire(s state, in *input) (state, bool) {
	if s.epoch == 0 || s.floorPrevents(in) {
		return s, false
	}
	if r.lookahead && r.hasPendingResponses(s, 0) {
		return s, false
	}
	if !s.over {
		s.now = max(s.now, s.minExpiry) // the lease must have expired
	}
	return s.retired(), true
}
