package conformance

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The functions in this file state what a check expects of a result, and otherwise fail its run.

func (t *checkRun) wantNoError(err error) {
	if err != nil {
		t.failf("want success, got %w", err)
	}
}

// wantSuccess expects success, and returns the result.
func (t *checkRun) wantSuccess(result lease.Result, err error) lease.Result {
	t.wantNoError(err)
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
