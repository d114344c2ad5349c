package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// rules is the model of one key: it says which responses a correct store, that is, a leasenode cluster, can give. Each
// apply method gets the key's state s, and an operation with its response, in. It returns the next state, and whether
// the response is valid.
//
// A successful response shows three times, in milliseconds: the cluster clock, the lease's expiry, and the remaining
// time. A rejection shows only the last two. For example, these responses are valid in this order:
//
//	operation            in.clock  in.expiry  in.remaining  state afterwards
//	A acquires for 1000      5000       6000          1000  epoch 1 of A, expires at 6000
//	A renews for 1000        5400       6400          1000  expires at 6400
//	A renews, no response                                   expires at 6400 or later
//	a read                   5700       6550           850  expires at 6550
//
// As the last two rows show, the state's expiry is a range until a response narrows it. While the clock is within that
// range, the lease may be live or ended. So a rule that needs a live lease only requires that it is not known to have
// ended.
//
// in.op.Changed says whether the store reports that the operation changed the record.
type rules struct {
	// rememberedGrants is the number of a key's latest grants whose request IDs the store must recognize.
	rememberedGrants int
	starts           startingEpochs // the epochs at which a key without a record can start
	evidence         *evidence      // limits the grants to assume for acquires without a response
}

// applyResponse applies an operation that has a result or a rejection, and checks the record in it.
func (r *rules) applyResponse(s state, in *input) (state, bool) {
	// Retiring a key deletes its record. That is the only operation that returns the record from before its effect.
	if deletedRecord(in.op) {
		return r.applyRetire(s, in)
	}
	next, ok := r.applyByKind(s, in)
	return next, ok && next.matchesRecord(in.op.Record)
}

func (r *rules) applyByKind(s state, in *input) (state, bool) {
	switch in.op.Outcome {
	case history.Held: // rejected, because the key has an owner
		return r.applyHeld(s, in)
	case history.Lost: // rejected, because the caller no longer has the lease
		return r.applyLost(s, in)
	}

	if in.op.Kind == history.Get {
		return r.applyRead(s, in)
	}

	// What remains is a successful mutation. It is in the Raft log, so no later operation can show an earlier time.
	s, ok := s.advanceClock(exactly(in.clock))
	if !ok {
		return s, false
	}

	switch in.op.Kind {
	case history.Acquire:
		if in.op.Changed {
			return r.applyGrant(s, in)
		}
		return r.applyAcquireRetry(s, in)
	case history.Renew:
		return r.applyRenew(s, in)
	case history.Release:
		return r.applyRelease(s, in)
	case history.Evict:
		return r.applyGracefulEvict(s, in)
	case history.EvictNow:
		return r.applyEvictNow(s, in)
	case history.Retire, history.RetireWithFloor:
		return s, !s.hasRecord() && in.expiry == 0 && in.remaining == 0 // there was nothing to retire
	default: // only history.Forget remains
		return r.applyForget(s, in)
	}
}

// applyGrant applies a new grant. It needs a free key, the next epoch and a new request ID, and lasts exactly its TTL.
func (r *rules) applyGrant(s state, in *input) (state, bool) {
	epoch := in.op.Record.Epoch
	if s.isHeldAt(in.clock) || !r.isNextEpoch(s, epoch) || r.isRetry(s, in) {
		return s, false
	}
	expiry := in.clock + in.ttl
	lastsItsTTL := in.expiry == expiry && in.remaining == in.ttl
	return s.withGrant(epoch, in.id, expiresAt(expiry)), lastsItsTTL
}

// isNextEpoch reports whether epoch can be granted next. A key without a record starts at 1, unless keys have been
// retired: once any key is retired at epoch 7, new keys start at 8.
func (r *rules) isNextEpoch(s state, epoch uint64) bool {
	if s.hasRecord() {
		return epoch == s.epoch+1
	}
	return r.starts.contains(epoch) && epoch > s.retiredEpoch
}

// isRetry reports whether the store must recognize the acquire's request ID as that of an earlier grant. If the history
// lacks the ID, in.id is a made-up placeholder, which never counts as a retry.
func (r *rules) isRetry(s state, in *input) bool {
	return !in.idIsPlaceholder && s.grants.isAmongLatest(in.id, r.rememberedGrants)
}

// applyAcquireRetry applies an acquire that returned the grant of an earlier attempt, which must still be live.
func (r *rules) applyAcquireRetry(s state, in *input) (state, bool) {
	if !s.grants.isLatest(in.id) || s.evicted || !in.remainingIsCappedAtTTL() {
		return s, false
	}
	return s.applyStillLive(in)
}

// applyRenew applies an acknowledged renewal. Its response must show an expiry at least a TTL away, and exactly the TTL
// as remaining.
func (r *rules) applyRenew(s state, in *input) (state, bool) {
	requestedExpiry := in.clock + in.ttl
	renewable := namesCurrentGrant(s, in) && !s.evicted && s.status() != ended
	if !renewable || in.expiry < requestedExpiry || in.remaining != in.ttl {
		return s, false
	}
	if !in.op.Changed { // the lease already lasted long enough
		return s.applyStillLive(in)
	}

	// The renewal has set the expiry. It must be exactly the requested one, and not before the old one.
	shortensLease := requestedExpiry < max(s.expiry.earliest, in.clock)
	if shortensLease || in.expiry != requestedExpiry {
		return s, false
	}
	s.expiry = expiresAt(requestedExpiry)
	return s, true
}

// applyRelease applies an acknowledged release. It changes nothing if the lease has already ended.
func (r *rules) applyRelease(s state, in *input) (state, bool) {
	if !namesCurrentGrant(s, in) {
		return s, false
	}
	if !in.op.Changed {
		return s.applyAlreadyEnded(in)
	}
	return s.applyEndNow(in)
}

// applyForget applies an acknowledged forget, by which an owner declares the key's data erased. It raises the floor,
// the highest erased epoch, to the current one.
func (r *rules) applyForget(s state, in *input) (state, bool) {
	raisesFloor := s.floor < s.epoch
	if !namesCurrentGrant(s, in) || in.op.Changed != raisesFloor || !in.remainingIsRoundedDown() {
		return s, false
	}
	s.floor = s.epoch
	return s.applyStillLive(in)
}

// applyRead applies a linearizable read, whose clock is not behind the log's.
func (r *rules) applyRead(s state, in *input) (state, bool) {
	if in.clock < s.clock {
		return s, false
	}
	// Narrow the range of the expiry. If a renewal for 1000 without a response precedes this read at 5700, it cannot
	// have set an expiry after 6700. The expiry that the read shows must be within what is left of the range.
	s.expiry = s.expiry.resolvedBy(in.clock)
	s, ok := s.narrowExpiry(in.expiry)
	if !ok {
		return s, false
	}
	if in.remaining == 0 {
		return s.observeFreeAt(in.clock)
	}
	// The read shows a live lease, so no earlier operation may have ended it or found it ended.
	return s, !s.markedEnded && in.remainingIsRoundedUp()
}

// applyStillLive applies a mutation that found the lease live, and left its expiry as it was.
func (s state) applyStillLive(in *input) (state, bool) {
	if s.status() == ended || in.expiry < in.clock {
		return s, false
	}
	return s.narrowExpiry(in.expiry)
}

// applyEndNow applies a mutation that found the lease live, and ended it.
func (s state) applyEndNow(in *input) (state, bool) {
	if s.status() == ended || in.expiry != in.clock || in.remaining != 0 {
		return s, false
	}
	s.expiry = expiresAt(in.clock)
	s.markedEnded = true
	return s, true
}

// applyAlreadyEnded applies a mutation that found the lease already ended.
func (s state) applyAlreadyEnded(in *input) (state, bool) {
	s, ok := s.narrowExpiry(in.expiry)
	if !ok || s.statusAt(in.clock) == live || in.remaining != 0 {
		return s, false
	}
	s.markedEnded = true
	return s, true
}

// namesCurrentEpoch reports whether the request names the key's current epoch.
func namesCurrentEpoch(s state, in *input) bool { return s.hasRecord() && s.epoch == in.op.Epoch }

// namesCurrentGrant reports whether the request names the key's current owner and epoch.
func namesCurrentGrant(s state, in *input) bool {
	return namesCurrentEpoch(s, in) && s.owner == in.op.Owner
}
