package conformance

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.

func renewChecks() []Check {
	return []Check{
		{"a renewal extends the lease by its TTL from now and keeps the epoch", renewalExtends},
		{"a renewal never shortens a lease", renewalNeverShortens},
		{"a renewal with the wrong owner or epoch is rejected", renewalOfAnother},
		{"a renewal at or after the expiry is rejected", renewalAfterEnd},
		{"the remaining time is between zero and the requested TTL", remainingIsBounded},
	}
}

func renewalExtends(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	for _, length := range []time.Duration{ttl, time.Minute} {
		t.advance(ttl - time.Millisecond)
		renewed := t.wantSuccess(a.forTTL(length).renew(1))
		t.wantState(renewed, expectedRecord{owner: "a", epoch: 1, left: length})
		t.wantChanged(renewed)
		t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: length})
	}
	t.advance(time.Minute - time.Millisecond)
	t.wantHeld(b.acquire())
}

func renewalNeverShortens(t *checkRun) {
	a := t.claimant("a").forTTL(time.Minute)
	end := a.granted(1).Record.LeaseUntil.Millis()
	for _, length := range []time.Duration{lease.MinTTL, ttl, time.Minute} {
		renewed := t.wantSuccess(a.forTTL(length).renew(1))
		equal(t, "expiry (ms)", renewed.Record.LeaseUntil.Millis(), end)
		equal(t, "changed", renewed.Changed, false)
		equal(t, "remaining", renewed.Remaining, length) // a result never reports more than was requested
	}
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: time.Minute})
}

func renewalOfAnother(t *checkRun) {
	a := t.claimant("a")
	t.wantLost(a.renew(1))
	a.granted(1)
	t.advance(ttl / 2)
	// Owner names must match exactly. The last one is a Cyrillic letter that looks like "a".
	for _, other := range []string{"b", "A", "a ", " a", "aa", "\u0430"} {
		lost := t.wantLost(t.claimant(other).renew(1))
		equal(t, "owner in LostError", lost.Record.Owner, "a")
	}
	t.wantLost(a.renew(2))
	t.wantLost(a.renew(lease.MaxEpoch))
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl / 2})
}

func renewalAfterEnd(t *checkRun) {
	a := t.claimant("a")
	for _, late := range []time.Duration{0, time.Millisecond, time.Hour} {
		t.subtest(late.String(), func(t *checkRun) {
			a := t.claimant("a")
			a.granted(1)
			t.advance(ttl + late)
			lost := t.wantLost(a.renew(1))
			equal(t, "epoch in LostError", lost.Record.Epoch, 1)
			equal(t, "remaining", lost.Remaining, 0)
			t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})
			a.granted(2)
		})
	}

	a.granted(1)
	t.wantSuccess(a.release(1))
	t.wantLost(a.renew(1))
	a.granted(2)
}

// remainingIsBounded uses a request ID, so every acquire after the first is a retry that returns the same grant.
func remainingIsBounded(t *checkRun) {
	a := t.claimant("a").withRequestID("one")
	bounded := func(result lease.Result, most time.Duration) {
		if result.Remaining < 0 || result.Remaining > most {
			t.failf("want remaining from 0 to %v, got %v", most, result.Remaining)
		}
	}
	bounded(t.wantSuccess(a.acquire()), ttl)
	bounded(t.wantSuccess(a.forTTL(time.Hour).renew(1)), time.Hour)
	bounded(t.wantSuccess(a.acquire()), ttl)
	bounded(t.wantSuccess(a.forTTL(time.Second).renew(1)), time.Second)
	bounded(a.read(), time.Hour)
	bounded(t.wantSuccess(a.forget(1)), time.Hour)

	t.advance(time.Hour - time.Millisecond)
	bounded(a.read(), time.Millisecond)
	bounded(t.wantSuccess(a.acquire()), time.Millisecond)
	t.advance(time.Hour)
	bounded(a.read(), 0)
	bounded(t.wantSuccess(a.release(1)), 0)
}

func releaseChecks() []Check {
	return []Check{
		{"a release ends the lease immediately", releaseEnds},
		{"releasing a released or expired lease is a no-op", releaseIsIdempotent},
		{"a release with the wrong owner or epoch is rejected", releaseOfAnother},
		{"a delayed release keeps the key taken, but ends the use of the lease", releaseDelayed},
		{"a delayed release never extends the lease", releaseDelayLimits},
	}
}

func releaseEnds(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	t.advance(ttl / 4)
	released := t.wantSuccess(a.release(1))
	t.wantState(released, expectedRecord{owner: "a", epoch: 1})
	equal(t, "expiry (ms)", released.Record.LeaseUntil.Millis(), released.Now.Millis())
	t.wantChanged(released)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})
	b.granted(2)
}

// releaseDelayed releases a lease with a delay ([lease.ReleaseRequest.Keep]). During the delay, a cannot use the
// lease and b cannot acquire the key. A second release without a delay frees it.
func releaseDelayed(t *checkRun) {
	a := t.claimant("a").withRequestID("r").forTTL(2 * ttl)
	b := t.claimant("b")
	a.granted(1)
	t.wantSuccess(a.renew(1))
	released := t.wantSuccess(a.releaseAfter(1, ttl))
	t.wantChanged(released)
	end := released.Now.Add(ttl).Millis()
	equal(t, "expiry (ms)", released.Record.LeaseUntil.Millis(), end)
	t.wantLost(a.renew(1))
	t.wantLost(a.acquire())
	t.wantLost(a.forget(1))
	equal(t, "changed by a retry", t.wantSuccess(a.releaseAfter(1, ttl/2)).Changed, false)
	equal(t, "expiry afterwards (ms)", t.wantHeld(b.acquire()).Record.LeaseUntil.Millis(), end)
	t.wantSuccess(a.release(1))
	b.granted(2)
	t.wantSuccess(b.renew(2))
}

func releaseDelayLimits(t *checkRun) {
	a := t.claimant("a")
	end := a.granted(1).Record.LeaseUntil
	// A delay must be in range, and cannot be combined with a recipient.
	for _, req := range []lease.ReleaseRequest{{Keep: -ttl}, {Keep: lease.MaxTTL + ttl}, {Keep: ttl, To: "b"}} {
		req.Key = a.key
		req.Owner = a.owner
		req.Epoch = 1
		_, err := do(t, a.step("invalid release", 1), func() (lease.Result, error) {
			return t.subject.Store.Release(t.ctx, req)
		})
		t.wantInvalid("keep", err)
	}
	// A delay that is longer than the lease leaves the expiry unchanged.
	out := t.releases(lease.ReleaseRequest{Key: a.key, Owner: a.owner, Epoch: 1, Keep: lease.MaxTTL})[0]
	equal(t, "expiry (ms)", t.wantSuccess(out.Result, out.Err).Record.LeaseUntil.Millis(), end.Millis())
	t.wantLost(a.renew(1))
}

func releaseIsIdempotent(t *checkRun) {
	released := t.claimant("a").forKey(t.key("released"))
	expired := t.claimant("a").forKey(t.key("expired"))
	released.granted(1)
	expired.granted(1)
	end := t.wantSuccess(released.release(1)).Record.LeaseUntil
	equal(t, "changed", t.wantSuccess(released.release(1)).Changed, false)

	t.advance(ttl)
	for range 2 {
		again := t.wantSuccess(released.release(1))
		t.wantState(again, expectedRecord{owner: "a", epoch: 1})
		equal(t, "changed", again.Changed, false)
		equal(t, "expiry (ms)", again.Record.LeaseUntil.Millis(), end.Millis())
		equal(t, "changed", t.wantSuccess(expired.release(1)).Changed, false)
	}
	equal(t, "history length of the released key", len(released.history()), 2) // the grant, and one release
	equal(t, "history length of the expired key", len(expired.history()), 1)   // only the grant
}

func releaseOfAnother(t *checkRun) {
	a := t.claimant("a")
	never := t.wantLost(a.release(1))
	equal(t, "epoch of a key never granted", never.Record.Epoch, 0)
	a.granted(1)
	t.wantLost(t.claimant("b").release(1))
	t.wantLost(t.claimant("A").release(1))
	t.wantLost(a.release(2))
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	t.wantSuccess(a.release(1))
	t.wantLost(t.claimant("b").release(1))
	a.granted(2)
	t.wantLost(a.release(1))
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 2, left: ttl})
}
