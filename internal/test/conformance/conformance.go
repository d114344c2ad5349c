package conformance

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Subject describes a store under test.
type Subject struct {
	// Store may be local or remote, and need not be empty. It may round timestamps to milliseconds
	// and generate missing request IDs. New keys must start at epoch 1, so it must not have retired
	// a key or been restored from a backup. Its history must retain [leasetest.RetainedGrants] and
	// [leasetest.RetainedRenewals] per key.
	Store lease.Store
	// Advance moves the cluster clock by exactly d, a positive whole number of milliseconds.
	// Requests sent after it returns must see the new time. The clock must not move between calls.
	// It is required.
	Advance func(ctx context.Context, d time.Duration) error
	// Retries declares that Store retries slow or failed calls, as a network client does. A retried
	// mutation can report no change, a retried handoff can report a lost lease, and a renewal can
	// be applied twice, even after its call has returned. A check that may have failed for such a
	// reason runs up to three times.
	Retries bool
	// Watcher watches the same store. [WatchChecks] require it.
	Watcher lease.Watcher
	// Compact discards the retained watch events on all nodes. If it is nil, compaction is not
	// checked.
	Compact func(context.Context) error
}

// Check verifies one rule of [lease.Store] or [lease.Watcher].
type Check struct {
	// Name states the rule. It is unique and stable.
	Name string
	run  func(*checkRun)
}

// Failure is a check that a store did not pass.
type Failure struct {
	Check string
	// Err describes the expected and actual results, and the steps that led to them.
	Err error
}

// Run runs the check against s and returns nil if it passes. It creates random keys under
// "conformance/" and does not remove them. An unavailable store or a canceled ctx fails the check.
func (c Check) Run(ctx context.Context, s Subject) error {
	if s.Advance == nil {
		return errors.New("the check requires Subject.Advance")
	}
	var t *checkRun
	for range maxAttempts {
		t = &checkRun{ctx: ctx, subject: s, keys: "conformance/" + unique() + "/"}
		c.run(t)
		t.end()
		if !t.shouldRepeat() {
			break
		}
	}
	return t.err
}

// maxAttempts limits reruns after failures that network timing could explain.
const maxAttempts = 3

// Checks returns the checks of [lease.Store]. They can run in any order, but not concurrently,
// because they share the subject's clock.
func Checks() []Check {
	return slices.Concat(
		exclusionChecks(), epochChecks(), renewChecks(), releaseChecks(), forgetChecks(),
		retryChecks(), attributeChecks(), batchChecks(), readChecks(), historyChecks(),
		limitChecks(), waitChecks(), sessionChecks(),
	)
}

// Run runs all [Checks] against s and returns the failures in order.
func Run(ctx context.Context, s Subject) []Failure { return run(ctx, s, Checks()) }

func run(ctx context.Context, s Subject, checks []Check) []Failure {
	var failures []Failure
	for _, check := range checks {
		if err := check.Run(ctx, s); err != nil {
			failures = append(failures, Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}

// unique returns 16 random hex digits.
func unique() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails: see its documentation
	return hex.EncodeToString(b[:])
}

// WatchChecks returns the checks of [lease.Watcher]. They require [Subject.Watcher] and, like
// [Checks], must not run concurrently.
func WatchChecks() []Check {
	return slices.Concat(eventChecks(), orderChecks(), resumeChecks(), listingChecks())
}

// RunWatch is like [Run], but runs [WatchChecks].
func RunWatch(ctx context.Context, s Subject) []Failure { return run(ctx, s, WatchChecks()) }
