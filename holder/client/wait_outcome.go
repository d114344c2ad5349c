package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// pollResult is what a poll, one of the overlapping requests of a [wait], has returned instead of a grant.
type pollResult int

const (
	resultNone      pollResult = iota // no poll has returned yet
	resultHeld                        // another owner has the key
	resultThrottled                   // the cluster has asked for a delay
	resultFailed                      // any other error, or no response
)

// waitOutcome collects what the polls of a [wait] have returned, and builds the error of a wait that ends without the
// key. A poll whose response was lost may have been granted. Unless a later poll has ruled that out, the error is
// [lease.ErrOutcomeUnknown], so that the caller knows that the key may be taken in its name.
type waitOutcome struct {
	operation wire.OperationName

	latest          pollResult
	lastHeldErr     *lease.HeldError // of the latest resultHeld, or nil
	lastThrottleErr error            // of the latest resultThrottled, or nil
	denialErr       error            // of the latest verdictDenied, or nil

	unknownErr      error // the error of a poll that may have been granted without a response, or nil
	lastUnknownPoll int   // the number of the newest such poll

	// lastUnservedErr is the error of the latest poll whose node was unavailable or did not respond. It is atomic
	// because the polls' goroutines set it, even after the wait's event loop has returned.
	lastUnservedErr atomic.Pointer[error]
}

// wasQueued reports whether any poll is known to have reached the key's queue.
func (o *waitOutcome) wasQueued() bool { return o.lastHeldErr != nil }

// isCertainlyHeld reports whether another owner has the key, and no lost response can have been a grant.
func (o *waitOutcome) isCertainlyHeld() bool { return o.latest == resultHeld && o.unknownErr == nil }

// noteFailed records that the poll with that number has failed with err.
func (o *waitOutcome) noteFailed(pollNumber int, verdict pollVerdict, err error) {
	switch verdict {
	case verdictThrottled:
		o.latest = resultThrottled
		o.lastThrottleErr = err
	case verdictDenied:
		o.latest = resultFailed
		o.denialErr = err
	case verdictUnknown:
		o.latest = resultFailed
		o.unknownErr = err
		o.lastUnknownPoll = max(o.lastUnknownPoll, pollNumber)
	case verdictMissedGrant:
		// An earlier poll, whose response was lost, was indeed granted. That lease has ended, so no doubt remains.
		o.latest = resultFailed
		o.unknownErr = nil
	default:
		o.latest = resultFailed
	}
}

func (o *waitOutcome) noteHeld(pollNumber int, held *lease.HeldError) {
	o.lastHeldErr = held
	o.latest = resultHeld
	// If an earlier poll had been granted, this one would have returned that grant. So "held" for poll 5 settles a
	// lost response to poll 4, but says nothing about poll 6.
	if pollNumber >= o.lastUnknownPoll {
		o.unknownErr = nil
	}
}

func (o *waitOutcome) noteUnserved(err error) { o.lastUnservedErr.Store(&err) }

// noteAbandoned makes the outcome unknown if the wait ends with polls in flight, since they may be granted.
func (o *waitOutcome) noteAbandoned(inFlight int) {
	if o.unknownErr == nil && inFlight > 0 {
		o.unknownErr = fmt.Errorf("%s: another poll was still in the queue: %w", o.operation, lease.ErrOutcomeUnknown)
	}
}

// canceled returns the error of a wait whose context has ended, and has interrupted inFlight polls.
func (o *waitOutcome) canceled(ctx context.Context, inFlight int) error {
	mayBeGranted := o.unknownErr != nil || inFlight > 0
	if !mayBeGranted {
		return o.whyNotGranted(ctx)
	}
	err := fmt.Errorf("%s: canceled while waiting: %w: %w", o.operation, lease.ErrOutcomeUnknown, context.Cause(ctx))
	if unserved := o.lastUnservedErr.Load(); unserved != nil {
		return &retry.LastAttemptError{Err: err, Latest: *unserved}
	}
	return err
}

// whyNotGranted returns the error of a canceled wait that certainly has no grant.
func (o *waitOutcome) whyNotGranted(ctx context.Context) error {
	switch o.latest {
	case resultHeld:
		return fmt.Errorf("%w: %w", o.lastHeldErr, context.Cause(ctx))
	case resultThrottled:
		return retry.GiveUp(ctx, o.lastThrottleErr, nil)
	}
	if unserved := o.lastUnservedErr.Load(); unserved != nil && errors.Is(*unserved, lease.ErrUnavailable) {
		return retry.GiveUp(ctx, *unserved, nil)
	}
	return fmt.Errorf("%s: %w: %w", o.operation, lease.ErrUnavailable, context.Cause(ctx))
}
