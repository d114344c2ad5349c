package conformance

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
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

	definiteFailure bool // a failure came from failf, rather than retryableFailf
	timingSensitive bool // a late or duplicate request may have disturbed any step; overrides definiteFailure
}

// shouldRepeat reports whether the run has failed, but the store may be correct all the same. A network client
// (Subject.Retries) resends slow requests, and a late or duplicate request can change what a check sees.
func (t *checkRun) shouldRepeat() bool {
	if t.err == nil || !t.subject.Retries {
		return false
	}
	return t.timingSensitive || !t.definiteFailure
}

// errStopped is returned by steps that are skipped after a failure.
var errStopped = errors.New("skipped after an earlier failure")

// failf records a failure and the steps that led to it.
func (t *checkRun) failf(format string, args ...any) {
	if t.err == nil {
		t.err = t.withSteps(fmt.Errorf(format, args...))
		t.definiteFailure = true
	}
}

// retryableFailf records a failure that a retry by the store's client could explain.
func (t *checkRun) retryableFailf(format string, args ...any) {
	if t.err == nil {
		t.err = t.withSteps(fmt.Errorf(format, args...))
	}
}

// withSteps adds the latest steps to err.
func (t *checkRun) withSteps(err error) error {
	const shown = 12
	steps := t.steps
	if len(steps) > shown {
		steps = append([]string{"..."}, steps[len(steps)-shown:]...)
	}
	return fmt.Errorf("%w; steps: %s", err, strings.Join(steps, ", "))
}

// needsTimelyPolls marks the run as sensitive to network delays. A remote client waits for a key with a series of
// requests, called polls. If the next poll is late, even a correct store passes that waiter over.
func (t *checkRun) needsTimelyPolls() { t.timingSensitive = true }

// mayRenewTwice marks the run as sensitive to a resent renewal. If the copy arrives after the clock has advanced, a
// lease lasts longer than the check expects.
func (t *checkRun) mayRenewTwice() { t.timingSensitive = true }

// renewal identifies a renewal across attempts.
type renewal struct {
	key   string
	epoch uint64
	at    int64 // cluster clock in milliseconds
}

// noteRenewals calls mayRenewTwice if the renewals from a history or a watch include a duplicate.
func (t *checkRun) noteRenewals(reported []renewal) {
	seen := map[renewal]bool{}
	for _, r := range reported {
		if seen[r] {
			t.mayRenewTwice()
		}
		seen[r] = true
	}
}

// subtest runs steps in a separate run, so that their failure does not stop other subtests.
func (t *checkRun) subtest(name string, run func(*checkRun)) {
	sub := &checkRun{ctx: t.ctx, subject: t.subject, keys: t.keys + unique() + "/"}
	run(sub)
	sub.end()
	t.timingSensitive = t.timingSensitive || sub.timingSensitive
	t.definiteFailure = t.definiteFailure || sub.definiteFailure
	if sub.err != nil {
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
