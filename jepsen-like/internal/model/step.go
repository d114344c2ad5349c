package model

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// rules is the model of one key. Porcupine, the linearizability checker, searches for an order of the recorded
// operations that explains all responses. It calls [rules.step] for each operation that it tries to place next. The
// method for that operation returns the next state, and whether a correct store could have given the recorded
// response.
//
// For example, these responses are valid in this order. Times are milliseconds of the cluster clock:
//
//	operation           in.clock in.expiry  in.remaining  state afterwards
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
	// evidence summarizes all responses of the history, such as how many show each epoch.
	evidence *evidence
	// rememberedGrants is the number of a key's latest grants whose request IDs the store must recognize.
	rememberedGrants int
	// A key without a record gets its first epoch one above a "base". That is 0 in a new cluster, and rises as keys are
	// retired (deleted), so that no epoch repeats. bases has the possible values, in ascending order.
	bases []uint64
	// tryAllBases widens the search for an indeterminate acquire of such a key. With the bases 0 and 3, it tries epoch
	// 1 as well as epoch 4.
	tryAllBases bool
	// lookahead abandons a hopeless order early. For example, if five responses show epoch 1 (r.evidence) and only
	// three have been placed (s.placedResponses), epoch 2 cannot be granted yet: the other two could never follow.
	lookahead bool
}

// step returns the state that follows s after one operation, and false if the operation cannot come next.
func (r *rules) step(s state, in *input) (state, bool) {
	switch in.role {
	case endOfHistory:
		s.historyEnded = true
		return s, true
	case indeterminate:
		// An indeterminate operation. Placing it after the end of the history means that it had no effect.
		if s.historyEnded {
			return s, true
		}
		return r.assumeEffect(s, in)
	}

	if hasLogTime(in.op) {
		if r.lookahead && s.placedMutations < in.rank {
			// A mutation with an earlier time has not been placed yet, and could not follow this one.
			return s, false
		}
		s.placedMutations++
	}

	// A retirement is the only operation that returns the record from before its effect.
	if in.op.Kind.Op() == lease.OpRetire && in.op.Outcome == history.OK && in.op.Changed {
		return r.applyRetire(s, in)
	}

	// The record in the response must be that of the new state. Count the response for the lookahead.
	next, ok := r.applyResponse(s, in)
	if !ok || !next.matchesRecord(in.op.Record) {
		return s, false
	}
	next.placedResponses++
	if showsLiveLease(in.op) {
		next.placedLive++
	}
	return next, true
}

// matchesRecord reports whether a response may contain the record r in state s. The rule of each operation checks the
// expiry.
func (s state) matchesRecord(r lease.Record) bool {
	sameGrant := s.epoch == r.Epoch && s.owner == r.Owner
	sameMarks := s.floor == r.ForgottenAtEpoch && s.evicted == r.Evicted
	return sameGrant && sameMarks && r.Session == 0
}

// applyResponse applies an operation that has a result or a rejection.
func (r *rules) applyResponse(s state, in *input) (state, bool) {
	switch in.op.Outcome {
	case history.Held:
		return r.applyHeld(s, in)
	case history.Lost:
		return r.applyLost(s, in)
	}

	if in.op.Kind == history.Get {
		return r.applyRead(s, in)
	}

	// A successful mutation advances the log's clock to its own time.
	s, ok := s.advanceClock(in.clock, exactTime)
	if !ok {
		return s, false
	}

	switch in.op.Kind {
	case history.Acquire:
		return r.applyAcquire(s, in)
	case history.Renew:
		return r.applyRenew(s, in)
	case history.Release:
		return r.applyRelease(s, in)
	case history.Evict, history.EvictNow:
		return r.applyEvict(s, in)
	case history.Retire, history.RetireWithFloor:
		return s, s.epoch == 0 && in.expiry == 0 && in.remaining == 0 // there was nothing to retire
	default:
		return r.applyForget(s, in)
	}
}

// applyAcquire applies an acquire that was granted by this attempt or a previous one.
func (r *rules) applyAcquire(s state, in *input) (state, bool) {
	// A retry returns the grant that its request ID already has, which must still be live.
	if !in.op.Changed {
		if !s.isCurrent(in.op.Owner, in.id) || s.evicted || s.endedBefore(in.clock) {
			return s, false
		}
		s.minExpiry = max(s.minExpiry, in.clock) // the lease was still live at that time
		s, ok := s.narrowExpiry(in.expiry)

		// The response has the time left, but no more than the requested TTL.
		left := s.minExpiry - in.clock
		exact := min(left, in.ttl)
		roundedDown := max(0, min(left-1, in.ttl))
		return s, ok && (in.remaining == exact || in.remaining == roundedDown)
	}

	// A new grant needs a free key, the next epoch and a new request ID. It lasts exactly its TTL.
	epoch := in.op.Record.Epoch
	if !r.mayGrant(s, in.clock) || !r.isNextEpoch(s, epoch) || r.isRetry(s, in) {
		return s, false
	}
	s = s.withGrant(epoch, in.op.Owner, in.id)
	s.minExpiry = in.clock + in.ttl
	s.maxExpiry = in.clock + in.ttl
	return s, in.expiry == s.maxExpiry && in.remaining == in.ttl
}

// isRetry reports whether the store must recognize the acquire's request ID as that of an earlier grant.
func (r *rules) isRetry(s state, in *input) bool {
	return !in.idIsPlaceholder && s.remembers(in.op.Owner, in.id, r.rememberedGrants)
}

// mustStayAlive reports whether the lookahead forbids ending the lease, because responses that show
// it as live remain to be linearized.
func (r *rules) mustStayAlive(s state) bool {
	return r.lookahead && s.placedLive < r.evidence.liveResponseCount(s.epoch)
}

// mayGrant reports whether the key can be free at now. All responses that show the current epoch must come
// first.
func (r *rules) mayGrant(s state, now int64) bool {
	if r.lookahead && r.hasUnplacedResponses(s, 0) {
		return false
	}
	return s.epoch == 0 || s.knownEnded || now >= s.minExpiry
}

// hasUnplacedResponses reports whether more than the allowed number of responses show the current epoch, and
// have yet to be placed. They cannot be placed once the key has left that epoch.
func (r *rules) hasUnplacedResponses(s state, allowed int) bool {
	// Only epoch 0, "no record", can come back, and only if the key may be retired.
	neverRecurs := s.epoch > 0 || !r.evidence.mayBeRetired
	return neverRecurs && s.placedResponses+allowed < r.evidence.responseCount(s.epoch)
}

// isNextEpoch reports whether epoch can be granted next. A key without a record starts one above a base, and
// above any epoch that it had before it was retired.
func (r *rules) isNextEpoch(s state, epoch uint64) bool {
	if s.epoch > 0 {
		return epoch == s.epoch+1
	}
	_, known := slices.BinarySearch(r.bases, epoch-1)
	return known && epoch > s.retiredEpoch
}

// applyRenew applies an acknowledged renewal. It changes nothing if the lease already lasts longer.
func (r *rules) applyRenew(s state, in *input) (state, bool) {
	requestedExpiry := in.clock + in.ttl
	renewable := namesCurrentGrant(s, in) && !s.evicted && !s.endedBefore(in.clock)
	if !renewable || in.expiry < requestedExpiry || in.remaining != in.ttl {
		return s, false
	}
	s.minExpiry = max(s.minExpiry, in.clock) // the lease was still live at that time
	if in.op.Changed {
		if s.minExpiry > requestedExpiry || in.expiry != requestedExpiry {
			return s, false
		}
		s.minExpiry = requestedExpiry
		s.maxExpiry = requestedExpiry
		return s, true
	}
	return s.narrowExpiry(in.expiry)
}

// applyRelease applies an acknowledged release. It changes nothing if the lease has already ended.
func (r *rules) applyRelease(s state, in *input) (state, bool) {
	switch {
	case !namesCurrentGrant(s, in) || in.remaining != 0:
		return s, false
	case in.op.Changed:
		if s.endedBefore(in.clock) || in.expiry != in.clock || r.mustStayAlive(s) {
			return s, false
		}
		s.minExpiry = in.clock
		s.maxExpiry = in.clock
		s.knownEnded = true
		return s, true
	default:
		return s.applyAlreadyEnded(in)
	}
}

// applyForget applies an acknowledged forget, which raises the floor to the current epoch.
func (r *rules) applyForget(s state, in *input) (state, bool) {
	raisesFloor := s.floor < s.epoch
	if !namesCurrentGrant(s, in) || s.endedBefore(in.clock) || in.op.Changed != raisesFloor {
		return s, false
	}
	s.floor = s.epoch
	s.minExpiry = max(s.minExpiry, in.clock) // the lease was still live at that time
	s, ok := s.narrowExpiry(in.expiry)
	return s, ok && in.hasRemaining(s.minExpiry-in.clock)
}

// applyRead applies a linearizable read, whose clock is not behind the log's.
func (r *rules) applyRead(s state, in *input) (state, bool) {
	if in.clock < s.clock {
		return s, false
	}
	// Any indeterminate mutation so far happened before the read, which limits the expiry that it can have set.
	s, ok := s.resolvePending(in.clock).narrowExpiry(in.expiry)
	if !ok {
		return s, false
	}
	if in.remaining == 0 {
		return s.markEndedBy(in.clock)
	}
	left := s.minExpiry - in.clock
	return s, !s.knownEnded && (in.remaining == left || in.remaining == left+1) // a read rounds up
}

// markEndedBy records that the lease ended no later than now. It returns false if the lease lasts longer.
func (s state) markEndedBy(now int64) (state, bool) {
	if s.epoch == 0 {
		return s, true
	}
	if now < s.minExpiry && !s.knownEnded {
		return s, false
	}
	s.knownEnded = true
	s.clock = max(s.clock, s.minExpiry)
	return s, true
}

// namesCurrentGrant reports whether the request names the key's current owner and epoch.
func namesCurrentGrant(s state, in *input) bool {
	return s.epoch > 0 && s.epoch == in.op.Epoch && s.owner == in.op.Owner
}
