package conformance

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.

func exclusionChecks() []Check {
	return []Check{
		{"an unexpired lease excludes everyone else", excludesOthers},
		{"an unexpired lease excludes its own holder", excludesItsHolder},
		{"a lease expires exactly at its expiry time", expiresOnTime},
		{"exactly one of many concurrent acquires succeeds", oneOfMany},
		{"keys are independent", keysAreIndependent},
	}
}

func excludesOthers(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	// Try just after the grant, in the middle of the lease, and 1 ms before its end.
	left := ttl
	for _, d := range []time.Duration{time.Millisecond, ttl / 2, ttl/2 - 2*time.Millisecond} {
		t.advance(d)
		left -= d
		held := t.wantHeld(b.acquire())
		reported := lease.Result{Record: held.Record, Now: a.read().Now, Remaining: held.Remaining}
		t.wantState(reported, expectedRecord{owner: "a", epoch: 1, left: left})
		t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: left})
	}
	t.wantSuccess(a.renew(1))
	t.wantHeld(b.acquire())
}

func excludesItsHolder(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	// Each is a distinct request, even if a client library generates the missing request IDs.
	for _, again := range []claimant{a, a.withRequestID("one"), a.withRequestID("two")} {
		held := t.wantHeld(again.acquire())
		equal(t, "holder", held.Record.Owner, "a")
		equal(t, "epoch", held.Record.Epoch, 1)
	}
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

func expiresOnTime(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	for _, length := range []time.Duration{lease.MinTTL, 12345 * time.Millisecond} {
		t.subtest(length.String(), func(t *checkRun) {
			a := t.claimant("a").forTTL(length)
			b := t.claimant("b")
			a.granted(1)
			t.advance(length - time.Millisecond)
			t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: time.Millisecond})
			t.wantHeld(b.acquire())
			t.advance(time.Millisecond)
			t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})
			b.granted(2)
		})
	}

	// The same holds for an expiry that a renewal has set.
	a.granted(1)
	t.advance(ttl / 2)
	t.wantSuccess(a.renew(1))
	t.advance(ttl - time.Millisecond)
	t.wantHeld(b.acquire())
	t.advance(time.Millisecond)
	b.granted(2)
}

func oneOfMany(t *checkRun) {
	const contenders = 8
	results := make([]lease.Result, contenders)
	errs := make([]error, contenders)
	var group sync.WaitGroup
	for i := range contenders {
		group.Go(func() {
			req := lease.AcquireRequest{Key: t.key("k"), Owner: fmt.Sprintf("o%d", i), TTL: ttl}
			results[i], errs[i] = t.subject.Store.Acquire(t.ctx, req)
		})
	}

	group.Wait()
	t.steps = append(t.steps, fmt.Sprintf("%d concurrent acquires", contenders))
	holder := t.claimant("any").read().Record.Owner
	granted := 0
	for i := range contenders {
		var held *lease.HeldError
		switch {
		case errs[i] == nil:
			granted++
			t.wantState(results[i], expectedRecord{owner: holder, epoch: 1, left: ttl})
		case errors.As(errs[i], &held):
			equal(t, "owner in HeldError", held.Record.Owner, holder)
		default:
			t.failf("want success or HeldError, got %w", errs[i])
		}
	}
	equal(t, "number of grants", granted, 1)
}

func keysAreIndependent(t *checkRun) {
	// A store that normalizes paths, case, white space or Unicode would confuse some of these keys.
	names := []string{"a", "a/", "a/b", "A", "ab", "a ", "é", "e\u0301"}
	for _, name := range names {
		t.claimant("o").forKey(t.key(name)).granted(1)
	}
	// A store that concatenates key and owner would confuse these two.
	t.claimant("c").forKey(t.key("x/ab")).granted(1)
	t.claimant("bc").forKey(t.key("x/a")).granted(1)
	t.wantSuccess(t.claimant("o").forKey(t.key("a/")).release(1))
	t.claimant("other").forKey(t.key("a/")).granted(2)
	for _, name := range names {
		want := expectedRecord{owner: "o", epoch: 1, left: ttl}
		if name == "a/" {
			want = expectedRecord{owner: "other", epoch: 2, left: ttl}
		}
		t.wantState(t.claimant("").forKey(t.key(name)).read(), want)
	}
}
