package leasetest

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Subject is a store under test, with its time in the test's hands.
type Subject struct {
	// Store is the store. It may be new or long in use (see BaseEpoch), near or far; instants in its
	// answers may be rounded to milliseconds. A client library that adds request ids
	// of its own to calls without one is fine.
	Store lease.Store
	// Advance moves the store's cluster clock by exactly d, a positive whole number
	// of milliseconds, and returns when whatever is asked next is decided at that
	// time or later. Between calls of it the cluster clock has to stand still.
	//
	// Without it the clock runs by itself, as that of a live store does. A check then ends where
	// it needs more time to pass, with [ErrNeedsClock], and instants are compared only as far as
	// the time that the check took allows.
	Advance func(ctx context.Context, d time.Duration) error
	// Prefix is what the keys of the checks begin with: at most 64 bytes. Default: "conformance/".
	Prefix string
	// BaseEpoch is the epoch after which new keys continue: 0, unless the store has retired keys
	// or was restored from a backup. The first grant of a new key tells: it has the next one.
	BaseEpoch uint64
	// Retries says that Store tries a call again by itself when the answer is late or
	// lost, as a client of a store that is far does. A mutation may then be answered as a
	// repetition of itself: as one that changed nothing, or, for a release to somebody
	// who waits, as lost; and a renewal may be in the history more than once, or extend the
	// lease again after its call has returned. A check that comes upon that begins again, a few
	// times at most: a store that always answers so does not pass.
	Retries bool
	// Retention is how much history the store keeps of a key; the zero value stands for
	// [RetainedGrants] and [RetainedRenewals].
	Retention Retention
	// Watcher is the same store as one that can be watched: for the checks of watching.
	Watcher lease.Watcher
	// Compact has the store, in all of its nodes, give up all events that it keeps, so
	// that a watch can not go on after a position from before them. Without it, that is
	// not checked.
	Compact func(context.Context) error
}

// Retention says how much history is kept of a key.
type Retention struct {
	Grants   int // the latest acquires, each with what else there is of its epoch; at least 2
	Renewals int // the latest renewals of those grants; at least 1
}

// Check is one named part of the contract of [lease.Store], or of [lease.Watcher].
type Check struct {
	// Name is a sentence that says what has to hold, unique and stable.
	Name string
	run  func(*checkRun)
}

// Failure is a check that a store did not pass.
type Failure struct {
	Check string
	// Err says what was done, what was expected and what came.
	Err error
}

// ErrNeedsClock says that a check has found nothing wrong as far as it came, and that the rest of it
// needs a [Subject.Advance].
var ErrNeedsClock = errors.New("the rest of the check needs a clock that can be moved")

// Against runs the check and returns what was wrong, or nil; [ErrNeedsClock], and nothing that
// wraps it, if only a part could be checked. It works on keys of its own, made up at random
// below [Subject.Prefix], and leaves their records behind. A call that fails for want of the
// store (unavailable, unknown outcome) is a failure: the store has to be up. ctx bounds all of
// it.
func (c Check) Against(ctx context.Context, s Subject) error {
	if s.Retention == (Retention{}) {
		s.Retention = Retention{Grants: RetainedGrants, Renewals: RetainedRenewals}
	}
	if s.Prefix == "" {
		s.Prefix = "conformance/"
	}
	if s.BaseEpoch > 0 {
		based := rebased{store: s.Store, watcher: s.Watcher, base: s.BaseEpoch}
		s.Store = based
		if s.Watcher != nil {
			s.Watcher = based
		}
	}
	var t *checkRun
	for range maxTries {
		t = &checkRun{ctx: ctx, subject: s, keys: s.Prefix + unique() + "/", began: time.Now()}
		c.run(t)
		t.end()
		if t.err == nil || t.stopped() || !t.repeated && !t.polled && !t.renewedTwice && !t.late() {
			break
		}
	}
	if t.err == nil && t.partly {
		return ErrNeedsClock
	}
	return t.err
}

// maxTries is how often is tried what a store that is far can spoil by chance.
const maxTries = 3

// Checks returns all checks. They are independent of each other and of their
// order, but share the subject's clock: run them one after the other.
func Checks() []Check {
	return slices.Concat(exclusionChecks(), epochChecks(), renewChecks(), releaseChecks(), forgetChecks(),
		retryChecks(), attributeChecks(), batchChecks(), readChecks(), historyChecks(), limitChecks(), waitChecks())
}

// Run runs all checks against s and returns every failure, in the order of the
// checks; none for a store that keeps the contract. What a [Subject] without a clock
// cannot show is no failure: [Check.Against] tells for which checks that is so.
func Run(ctx context.Context, s Subject) []Failure { return run(ctx, s, Checks()) }

func run(ctx context.Context, s Subject, checks []Check) []Failure {
	var failures []Failure
	for _, check := range checks {
		if err := check.Against(ctx, s); err != nil && !errors.Is(err, ErrNeedsClock) {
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
