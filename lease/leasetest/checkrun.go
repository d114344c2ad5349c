package leasetest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// ttl is the default TTL in checks.
const ttl = 10 * time.Second

// checkRun is one run of a check. A check sends requests through a [claimant], and passes each result to a
// method that states what it expects:
//
//	a := t.claimant("a")
//	a.granted(1)               // a acquires the key, and must get epoch 1
//	t.wantSuccess(a.renew(1))
//	t.wantLost(a.renew(2))
//
// After the first failure all steps are no-ops, so checks need no error handling.
type checkRun struct {
	ctx      context.Context // the run's lifetime
	subject  Subject
	keys     string   // the prefix of this run's keys
	steps    []string // the steps so far
	err      error    // the first failure
	cleanups []func() // cancel open waits and watches

	// A correct store can fail a check if it is reached over a network, because its client resends slow
	// requests ([Subject.Retries]). Each of these flags records a reason to suspect that. If one is set,
	// [Check.Run] repeats a failed check.

	// retryExplainsFailure is set if every failure is one that a resent request can cause.
	retryExplainsFailure bool
	// dependsOnPolls is set by the checks of waiting; see needsTimelyPolls.
	dependsOnPolls bool
	// renewedTwice is set if a renewal may have been applied twice.
	renewedTwice bool
}

// errStopped is returned by steps that are skipped after a failure.
var errStopped = errors.New("skipped after an earlier failure")

// failf records a failure and the steps that led to it.
func (t *checkRun) failf(format string, args ...any) {
	if t.err != nil {
		return
	}
	const shown = 12
	steps := t.steps
	if len(steps) > shown {
		steps = append([]string{"..."}, steps[len(steps)-shown:]...)
	}
	t.err = fmt.Errorf("%w; steps: %s", fmt.Errorf(format, args...), strings.Join(steps, ", "))
}

// needsTimelyPolls marks the run as sensitive to network delays. A remote client waits for a key with a series of
// requests, called polls. If the next poll is late, even a correct store passes that waiter over.
func (t *checkRun) needsTimelyPolls() { t.dependsOnPolls = t.subject.Retries }

// renewal identifies a renewal across attempts.
type renewal struct {
	key   string
	epoch uint64
	at    int64 // cluster clock in milliseconds
}

// noteRenewals sets renewedTwice if the renewals from a history or a watch include a duplicate.
func (t *checkRun) noteRenewals(reported []renewal) {
	seen := map[renewal]bool{}
	for _, r := range reported {
		if t.subject.Retries && seen[r] {
			t.renewedTwice = true
		}
		seen[r] = true
	}
}

// retryableFailf records a failure that a retry by the store's client could explain.
func (t *checkRun) retryableFailf(format string, args ...any) {
	if t.err == nil {
		t.failf(format, args...)
		t.retryExplainsFailure = t.subject.Retries
	}
}

// subtest runs steps in a separate run, so that their failure does not stop other subtests.
func (t *checkRun) subtest(name string, run func(*checkRun)) {
	sub := &checkRun{ctx: t.ctx, subject: t.subject, keys: t.keys + unique() + "/"}
	run(sub)
	sub.end()
	t.renewedTwice = t.renewedTwice || sub.renewedTwice
	if sub.err != nil {
		earlierFailuresExplained := t.retryExplainsFailure || t.err == nil
		t.retryExplainsFailure = sub.retryExplainsFailure && earlierFailuresExplained
		t.err = errors.Join(t.err, fmt.Errorf("%s: %w", name, sub.err))
	}
}

// end runs the cleanup functions.
func (t *checkRun) end() {
	for _, end := range t.cleanups {
		end()
	}
}

// key returns a key of this run.
func (t *checkRun) key(name string) string { return t.keys + name }

// shortKey returns key without the run's prefix.
func (t *checkRun) shortKey(key string) string {
	return fmt.Sprintf("%.40s", strings.TrimPrefix(key, t.keys))
}

// advance moves the store's clock.
func (t *checkRun) advance(d time.Duration) {
	_, err := do(t, fmt.Sprintf("advance %v", d), func() (struct{}, error) {
		return struct{}{}, t.subject.Advance(t.ctx, d)
	})
	if err != nil {
		t.failf("advance: %w", err)
	}
}

// do records and runs a step, unless the run has already failed.
func do[T any](t *checkRun, step string, send func() (T, error)) (T, error) {
	var none T
	if t.ctx.Err() != nil {
		t.failf("check canceled: %w", context.Cause(t.ctx))
	}
	if t.err != nil {
		return none, errStopped
	}
	t.steps = append(t.steps, step)
	return send()
}

// wantSuccess expects success.
func (t *checkRun) wantSuccess(result lease.Result, err error) lease.Result {
	if err != nil {
		t.failf("want success, got %w", err)
	}
	return result
}

// wantChanged expects Result.Changed to be set. If the client has resent the request, the second copy finds
// nothing left to change.
func (t *checkRun) wantChanged(result lease.Result) {
	if !result.Changed {
		t.retryableFailf("want changed true, got false")
	}
}

// wantHandover expects the release of a key that has waiters to succeed. If the client has resent the release, the
// second copy finds the key granted to a waiter, and fails with a LostError.
func (t *checkRun) wantHandover(result lease.Result, err error) {
	if _, lost := errors.AsType[*lease.LostError](err); lost {
		t.retryableFailf("want a successful release, got %w", err)
	}
	t.wantSuccess(result, err)
}

// wantHeld expects a [*lease.HeldError] and returns it.
func (t *checkRun) wantHeld(result lease.Result, err error) lease.HeldError {
	var held *lease.HeldError
	if !errors.As(err, &held) {
		t.failf("want HeldError, got %w", outcome(result, err))
		return lease.HeldError{}
	}
	return *held
}

// wantLost expects a [*lease.LostError] and returns it.
func (t *checkRun) wantLost(result lease.Result, err error) lease.LostError {
	var lost *lease.LostError
	if !errors.As(err, &lost) {
		t.failf("want LostError, got %w", outcome(result, err))
		return lease.LostError{}
	}
	return *lost
}

// wantInvalid expects a [*lease.InvalidError] that names field and its limit.
func (t *checkRun) wantInvalid(field string, err error) {
	var invalid *lease.InvalidError
	switch {
	case !errors.As(err, &invalid):
		t.failf("want InvalidError for %s, got %w", field, orSuccess(err))
	case invalid.Field != field:
		t.failf("want invalid field %q, got %q: %w", field, invalid.Field, err)
	case invalid.Limit == "" || !strings.Contains(err.Error(), invalid.Limit):
		t.failf("want an error that states the limit, got %w", err)
	}
}

// wantNotWaiting expects a [*lease.NotWaitingError] that names owner.
func (t *checkRun) wantNotWaiting(owner string, err error) {
	var rejected *lease.NotWaitingError
	if !errors.As(err, &rejected) || rejected.Owner != owner {
		t.failf("want NotWaitingError for %q, got %w", owner, orSuccess(err))
	}
}

var errSuccess = errors.New("success")

// orSuccess makes a nil error printable, for messages such as "want X, got success".
func orSuccess(err error) error {
	if err == nil {
		return errSuccess
	}
	return err
}

// outcome returns err, or an error that describes the unexpected success.
func outcome(result lease.Result, err error) error {
	if err != nil {
		return err
	}
	return fmt.Errorf("success: %+v", result)
}

// equal expects got to be want.
func equal[T comparable](t *checkRun, what string, got, want T) {
	if got != want {
		t.failf("want %s %v, got %v", what, want, got)
	}
}

// expectedRecord is what a check expects of a record. Times are compared in whole milliseconds.
type expectedRecord struct {
	owner string
	epoch uint64
	left  time.Duration // until the lease expires; 0 if the key is free
	floor uint64        // Record.ForgottenAtEpoch
}

// wantState expects result to have this state, and a Remaining that matches its timestamps.
func (t *checkRun) wantState(result lease.Result, want expectedRecord) {
	r := result.Record
	left := max(0, time.Duration(r.LeaseUntil.Millis()-result.Now.Millis())*time.Millisecond)
	got := expectedRecord{owner: r.Owner, epoch: r.Epoch, left: left, floor: r.ForgottenAtEpoch}
	sameLease := got.owner == want.owner && got.epoch == want.epoch && got.floor == want.floor
	if sameLease && got.left > want.left {
		t.retryableFailf("want state %v, got %v", want, got) // a duplicate of a renewal may have arrived late
	}
	equal(t, "state", got, want)
	equal(t, "remaining", result.Remaining, want.left)
}
