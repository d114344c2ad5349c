package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// rules is the model of one key. Porcupine, the linearizability checker, searches for an order of the recorded
// operations that explains all responses. It calls step for each operation that it tries to place next. The
// method for that operation returns the next state, and whether a correct store could have given the recorded
// response.
//
// For example, these responses are valid in this order. Times are milliseconds of the cluster clock:
//
//	operation             in.now  in.until  in.remaining  state afterwards
//	A acquires for 1000     5000      6000          1000  epoch 1 of A, expires at 6000
//	B is rejected: held               6000           700  the same, and the clock has reached 5300
//	A renews for 1000       5400      6400          1000  expires at 6400
//
// An operation without a response is "indeterminate": it may have taken effect, at an unknown time. The state
// therefore has a range for the expiry, from minExpiry to maxExpiry, which the next response narrows to one
// value.
//
// Responses are rounded to milliseconds, so a remaining time may differ by one from the model's.
type rules struct {
	evidence *evidence
	// remembered is the number of a key's latest grants whose request IDs the store must recognize.
	remembered int
	// bases are the epochs after which a key without a record can begin, in order.
	bases []uint64
	// anyBeginning tries each indeterminate acquire after every base, not only the highest that
	// fits.
	anyBeginning bool
	// lookahead shortens the search: it rejects a step if the evidence shows that a later one must fail.
	lookahead bool
}

// step applies in to s, and returns false if the transition is invalid.
func (r *rules) step(s state, in *input) (state, bool) {
	switch in.part {
	case endOfHistory:
		s.ended = true
		return s, true
	case possible:
		// An indeterminate operation. Placing it after the end of the history means that it had no effect.
		if s.ended {
			return s, true
		}
		return r.possible(s, in)
	}

	if instantKnown(in.op) {
		if r.lookahead && s.decided < in.rank {
			// A mutation with an earlier time has not been placed yet, and could not follow this one.
			return s, false
		}
		s.decided++
	}
	if in.op.Kind.Op() == lease.OpRetire && in.op.Outcome == history.OK && in.op.Changed {
		return r.retired(s, in)
	}

	// The record in the response must be that of the new state. Count the response for the lookahead.
	next, ok := r.completed(s, in)
	if !ok || !next.shows(in.op.Record) {
		return s, false
	}
	next.shown++
	if alive(in.op) {
		next.alive++
	}
	return next, true
}

// shows reports whether a response may contain r in state s. The rule of each operation checks the expiry.
func (s state) shows(r lease.Record) bool {
	sameGrant := s.epoch == r.Epoch && s.owner == r.Owner
	sameMarks := s.floor == r.ForgottenAtEpoch && s.evicted == r.Evicted
	return sameGrant && sameMarks && r.Session == 0
}

// completed applies an operation that has a result or a rejection.
func (r *rules) completed(s state, in *input) (state, bool) {
	switch in.op.Outcome {
	case history.Held:
		return r.held(s, in)
	case history.Lost:
		return r.lost(s, in)
	}

	if in.op.Kind == history.Get {
		return r.read(s, in)
	}

	// A successful mutation advances the log's clock to its own time.
	s, ok := s.decide(in.now, 0)
	if !ok {
		return s, false
	}

	switch in.op.Kind {
	case history.Acquire:
		return r.acquired(s, in)
	case history.Renew:
		return r.renewed(s, in)
	case history.Release:
		return r.released(s, in)
	case history.Evict, history.EvictNow:
		return r.evicted(s, in)
	case history.Retire, history.RetireWithFloor:
		return s, s.epoch == 0 && in.until == 0 && in.remaining == 0 // there was nothing to retire
	default:
		return r.forgotten(s, in)
	}
}

// acquired applies an acquire that was granted by this attempt or a previous one.
func (r *rules) acquired(s state, in *input) (state, bool) {
	// A retry returns the grant that its request ID already has, which must still be live.
	if !in.op.Changed {
		if !s.isCurrent(in.op.Owner, in.id) || s.evicted || s.endedBefore(in.now) {
			return s, false
		}
		s.minExpiry = max(s.minExpiry, in.now)
		s, ok := s.expiresAt(in.until)
		left := s.minExpiry - in.now
		return s, ok && (in.remaining == min(left, in.ttl) || in.remaining == max(0, min(left-1, in.ttl)))
	}

	// A new grant needs a free key, the next epoch and a new request ID. It lasts exactly its TTL.
	epoch := in.op.Record.Epoch
	if !r.mayGrant(s, in.now) || !r.mayFollow(s, epoch) || r.isRetry(s, in) {
		return s, false
	}
	s = s.granted(epoch, in.op.Owner, in.id)
	s.minExpiry = in.now + in.ttl
	s.maxExpiry = in.now + in.ttl
	return s, in.until == s.maxExpiry && in.remaining == in.ttl
}

// isRetry reports whether the store must recognize in's request ID as that of an earlier grant.
func (r *rules) isRetry(s state, in *input) bool {
	return !in.ownID && s.remembers(in.op.Owner, in.id, r.remembered)
}

// mustStayAlive reports whether the lookahead forbids ending the lease, because responses that show
// it as live remain to be linearized.
func (r *rules) mustStayAlive(s state) bool {
	return r.lookahead && s.alive < r.evidence.aliveOf(s.epoch)
}

// mayGrant reports whether the next epoch can be granted at now.
func (r *rules) mayGrant(s state, now int64) bool {
	if r.lookahead && r.hasPendingResponses(s, 0) {
		return false
	}
	return s.epoch == 0 || s.over || now >= s.minExpiry
}

// hasPendingResponses reports whether more than next responses with the current epoch remain to be
// linearized. Epoch 0 can recur if the key can be retired.
func (r *rules) hasPendingResponses(s state, next int) bool {
	return (s.epoch > 0 || !r.evidence.retires) && s.shown+next < r.evidence.shownOf(s.epoch)
}

// mayFollow reports whether epoch can be granted next. A key without a record starts one above a base, and
// above any epoch that it had before it was retired.
func (r *rules) mayFollow(s state, epoch uint64) bool {
	if s.epoch > 0 {
		return epoch == s.epoch+1
	}
	_, known := slices.BinarySearch(r.bases, epoch-1)
	return known && epoch > s.least
}

// renewed applies an acknowledged renewal. It changes nothing if the lease already lasts longer.
func (r *rules) renewed(s state, in *input) (state, bool) {
	end := in.now + in.ttl
	renewable := namesCurrentGrant(s, in) && !s.evicted && !s.endedBefore(in.now)
	if !renewable || in.until < end || in.remaining != in.ttl {
		return s, false
	}
	s.minExpiry = max(s.minExpiry, in.now)
	if in.op.Changed {
		if s.minExpiry > end || in.until != end {
			return s, false
		}
		s.minExpiry = end
		s.maxExpiry = end
		return s, true
	}
	return s.expiresAt(in.until)
}

// released applies an acknowledged release. It changes nothing if the lease has already ended.
func (r *rules) released(s state, in *input) (state, bool) {
	switch {
	case !namesCurrentGrant(s, in) || in.remaining != 0:
		return s, false
	case in.op.Changed:
		if s.endedBefore(in.now) || in.until != in.now || r.mustStayAlive(s) {
			return s, false
		}
		s.minExpiry = in.now
		s.maxExpiry = in.now
		s.over = true
		return s, true
	default:
		return s.foundOver(in)
	}
}

// forgotten applies an acknowledged forget, which raises the floor to the current epoch.
func (r *rules) forgotten(s state, in *input) (state, bool) {
	raisesFloor := s.floor < s.epoch
	if !namesCurrentGrant(s, in) || s.endedBefore(in.now) || in.op.Changed != raisesFloor {
		return s, false
	}
	s.floor = s.epoch
	s.minExpiry = max(s.minExpiry, in.now)
	s, ok := s.expiresAt(in.until)
	left := s.minExpiry - in.now
	return s, ok && (in.remaining == left || in.remaining == max(0, left-1))
}

// read applies a linearizable read, whose clock is not behind the log's.
func (r *rules) read(s state, in *input) (state, bool) {
	if in.now < s.now {
		return s, false
	}
	s, ok := s.settle(in.now).expiresAt(in.until)
	if !ok {
		return s, false
	}
	if in.remaining == 0 {
		return s.overBy(in.now)
	}
	left := s.minExpiry - in.now
	return s, !s.over && (in.remaining == left || in.remaining == left+1)
}

// overBy records that the lease ended no later than now.
func (s state) overBy(now int64) (state, bool) {
	if s.epoch == 0 {
		return s, true
	}
	if now < s.minExpiry && !s.over {
		return s, false
	}
	s.over = true
	s.now = max(s.now, s.minExpiry)
	return s, true
}

// namesCurrentGrant reports whether in names the key's current owner and epoch.
func namesCurrentGrant(s state, in *input) bool {
	return s.epoch > 0 && s.epoch == in.op.Epoch && s.owner == in.op.Owner
}
