package conformance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.
//
// An acquire is a retry if it has the key, owner and request ID of an earlier one. So once a claimant with a request
// ID has been granted its key, each further call of its acquire method is a retry.

func retryChecks() []Check {
	return []Check{
		{"a retried acquire returns its original grant while that is held", retryWhileHeld},
		{"a retried acquire is lost after its grant has ended", retryAfterEnd},
		{"a retried acquire is lost after a grant to another owner", retryAfterOthers},
		{"a request ID is remembered while its grant is in the history", retryIsRemembered},
		{"a request ID is scoped to its owner and key", requestIDIsTheOwners},
		{"a call with a canceled context has no effect", endedContextDoesNothing},
	}
}

func retryWhileHeld(t *checkRun) {
	a := t.claimant("a").withRequestID("one")
	a.granted(1)
	// retry expects the original grant, with this much time left.
	retry := func(left time.Duration) {
		repeated := t.wantSuccess(a.acquire())
		equal(t, "changed", repeated.Changed, false)
		equal(t, "remaining", repeated.Remaining, min(left, ttl))
		// Remaining is capped at the requested TTL, as just checked. Undo the cap, which wantState does not
		// expect.
		repeated.Remaining = left
		t.wantState(repeated, expectedRecord{owner: "a", epoch: 1, left: left})
		t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: left})
	}
	retry(ttl)

	t.advance(ttl - time.Millisecond)
	retry(time.Millisecond)
	t.wantSuccess(a.forTTL(time.Minute).renew(1))
	retry(time.Minute)
	// A retry does not extend the lease, even if it asks for a longer TTL.
	t.wantState(t.wantSuccess(a.forTTL(time.Hour).acquire()), expectedRecord{owner: "a", epoch: 1, left: time.Minute})
	equal(t, "number of entries", len(a.history()), 2) // the grant and the renewal
}

func retryAfterEnd(t *checkRun) {
	for how, end := range map[string]func(*checkRun, claimant){
		"expired":  func(t *checkRun, _ claimant) { t.advance(ttl) },
		"released": func(t *checkRun, a claimant) { t.wantSuccess(a.release(1)) },
	} {
		t.subtest(how, func(t *checkRun) {
			a := t.claimant("a").withRequestID("one")
			a.granted(1)
			end(t, a)
			for range 2 {
				lost := t.wantLost(a.acquire())
				equal(t, "epoch in LostError", lost.Record.Epoch, 1)
				equal(t, "remaining", lost.Remaining, 0)
			}

			t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})
			a.withRequestID("two").granted(2)
			t.wantLost(a.acquire())
			// A later grant to the same owner without a request ID matches neither request.
			t.advance(ttl)
			t.claimant("a").granted(3)
			t.wantLost(a.acquire())
			t.wantLost(a.withRequestID("two").acquire())
		})
	}
}

func retryAfterOthers(t *checkRun) {
	a := t.claimant("a").withRequestID("one")
	b := t.claimant("b").withRequestID("two")
	a.granted(1)
	t.wantSuccess(a.release(1))
	b.granted(2)
	t.wantLost(a.acquire())
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2, left: ttl})
	t.advance(ttl)
	t.wantLost(a.acquire())
	t.wantLost(b.acquire())
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2})
	a.withRequestID("three").granted(3)
	t.wantLost(a.acquire())
	t.wantLost(b.acquire())
	equal(t, "final epoch", a.read().Record.Epoch, 3)
}

// retryIsRemembered grants the key to b until a's grant is the oldest that the history retains. a's retry must be
// recognized throughout, although the key is free each time.
func retryIsRemembered(t *checkRun) {
	a := t.claimant("a").withRequestID("one")
	b := t.claimant("b")
	a.granted(1)
	for epoch := uint64(2); epoch <= leasetest.RetainedGrants; epoch++ {
		t.advance(ttl)
		t.wantLost(a.acquire())
		b.withRequestID(fmt.Sprint("b", epoch)).granted(epoch)
	}
	t.advance(ttl)
	t.wantLost(a.acquire())
}

// requestIDIsTheOwners uses one request ID with other owners and another key, where it must not count as a retry.
// Errors must not reveal the ID, because whoever knows it can claim the grant.
func requestIDIsTheOwners(t *checkRun) {
	a := t.claimant("a").withRequestID("secret-one")
	b := t.claimant("b").withRequestID("secret-one")
	a.granted(1)
	held := t.wantHeld(b.acquire())
	if strings.Contains(held.Error(), "secret-one") {
		t.failf("want no request id in a rejection, got %w", &held)
	}

	t.wantHeld(t.claimant("A").withRequestID("secret-one").acquire())
	a.forKey(t.key("other")).granted(1)
	t.advance(ttl)
	b.granted(2)
	lost := t.wantLost(a.acquire())
	if strings.Contains(lost.Error(), "secret-one") {
		t.failf("want no request id in a rejection, got %w", &lost)
	}
	equal(t, "changed", t.wantSuccess(b.acquire()).Changed, false)
}

func endedContextDoesNothing(t *checkRun) {
	a := t.claimant("a")
	ctx, cancel := context.WithCancel(t.ctx)
	cancel()
	_, err := do(t, "acquire with a canceled context", func() (lease.Result, error) {
		return t.subject.Store.Acquire(ctx, lease.AcquireRequest{Key: a.key, Owner: a.owner, TTL: ttl})
	})
	if !errors.Is(err, lease.ErrUnavailable) && !errors.Is(err, lease.ErrOutcomeUnknown) {
		t.failf("want ErrUnavailable or ErrOutcomeUnknown, got %w", orSuccess(err))
	}
	equal(t, "epoch", a.read().Record.Epoch, 0)
}

func attributeChecks() []Check {
	return []Check{
		{"attributes belong to the grant and are replaced by the next", attributesOfTheGrant},
		{"results are copies", resultsAreCopies},
	}
}

func attributesOfTheGrant(t *checkRun) {
	first := map[string]string{"addr": "10.0.0.1:80", "version": "1", "empty": "", "nämé": "😀 value"}
	a := t.claimant("a").with(first)
	b := t.claimant("b").with(map[string]string{"version": "2"})
	t.wantAttributes(a.granted(1), first)
	t.wantAttributes(a.read(), first)
	t.wantAttributes(t.wantSuccess(a.with(nil).renew(1)), nil) // the result of a renewal omits them
	t.wantAttributes(a.read(), first)
	t.wantAttributes(lease.Result{Record: t.wantLost(b.renew(1)).Record}, first)
	t.wantAttributes(t.wantSuccess(a.forget(1)), first)
	t.wantAttributes(lease.Result{Record: t.wantHeld(b.acquire()).Record}, first)
	t.wantAttributes(t.wantSuccess(a.release(1)), first)
	t.wantAttributes(b.granted(2), b.attributes)
	t.wantAttributes(b.read(), b.attributes)
	t.wantAttributes(lease.Result{Record: t.wantLost(a.renew(1)).Record}, b.attributes)
	t.wantSuccess(b.release(2))
	t.wantAttributes(a.with(nil).granted(3), nil)
	t.wantAttributes(a.read(), nil)
}

// wantAttributes expects result to have these attributes.
func (t *checkRun) wantAttributes(result lease.Result, want map[string]string) {
	if !maps.Equal(result.Record.Attributes, want) {
		t.failf("want attributes %q, got %q", want, result.Record.Attributes)
	}
}

func resultsAreCopies(t *checkRun) {
	want := map[string]string{"n": "v"}
	given := maps.Clone(want)
	a := t.claimant("a").with(given)
	results := []lease.Result{
		a.granted(1),
		a.read(),
		t.wantSuccess(a.renew(1)),
		{Record: t.wantHeld(a.acquire()).Record},
	}
	given["n"] = "changed by the caller"
	for _, result := range results {
		for name := range result.Record.Attributes {
			result.Record.Attributes[name] = "changed by a reader"
		}
	}
	t.wantAttributes(a.read(), want)
}
