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

// waitOutcome collects what the polls of a [wait] have returned, and builds the error of a wait that ends without the
// key. That error says that the key was not granted only if this is certain.
type waitOutcome struct {
	operation wire.OperationName

	lastHeldErr *lease.HeldError // the latest response that the key is held, or nil
	failures    int              // polls that have failed since that response
	throttleErr error            // the latest result if it was a rejection with a retry delay, or nil

	unknownErr      error // the error of a poll that may have been granted without a response, or nil
	lastUnknownPoll int   // the number of the newest such poll

	// lastUnservedErr is the error of the latest poll whose node was unavailable or did not respond. It is atomic
	// because the polls' goroutines set it, even after the wait's event loop has returned.
	lastUnservedErr atomic.Pointer[error]
}

// wasQueued reports whether any poll is known to have reached the key's queue.
func (o *waitOutcome) wasQueued() bool { return o.lastHeldErr != nil }

// isHeld reports whether the latest result was that the key is held.
func (o *waitOutcome) isHeld() bool { return o.wasQueued() && o.failures == 0 }

func (o *waitOutcome) isThrottled() bool { return o.throttleErr != nil }

func (o *waitOutcome) noteHeld(pollNumber int, held *lease.HeldError) {
	o.lastHeldErr = held
	o.failures = 0
	o.throttleErr = nil
	// If an earlier poll had been granted, this one would have returned that grant. So "held" for poll 5 settles a
	// lost response to poll 4, but says nothing about poll 6.
	if pollNumber >= o.lastUnknownPoll {
		o.unknownErr = nil
	}
}

func (o *waitOutcome) noteFailure() {
	o.failures++
	o.throttleErr = nil
}

func (o *waitOutcome) noteThrottled(err error) {
	o.failures++
	o.throttleErr = err
}

func (o *waitOutcome) noteUnknown(pollNumber int, err error) {
	o.noteFailure()
	o.unknownErr = err
	o.lastUnknownPoll = max(o.lastUnknownPoll, pollNumber)
}

// noteMissedGrant records that a poll without a response was granted, and that its lease has ended.
func (o *waitOutcome) noteMissedGrant() {
	o.noteFailure()
	o.unknownErr = nil
}

func (o *waitOutcome) noteUnserved(err error) { o.lastUnservedErr.Store(&err) }

// noteAbandoned makes the outcome unknown if the wait ends with polls in flight, since they may be granted.
func (o *waitOutcome) noteAbandoned(inFlight int) {
	if o.unknownErr == nil && inFlight > 0 {
		o.unknownErr = fmt.Errorf("%s: another poll was still in the queue: %w", o.operation, lease.ErrOutcomeUnknown)
	}
}

// timedOut returns the error of a wait whose time is up: "held" if that is certain, and otherwise [errWaitTimedOut].
func (o *waitOutcome) timedOut() error {
	if o.isHeld() && o.unknownErr == nil {
		return o.lastHeldErr
	}
	return errWaitTimedOut
}

// canceled returns the error of a wait whose context has ended, and has interrupted inFlight polls. If none can have
// been granted, the error says why the wait did not have the key.
func (o *waitOutcome) canceled(ctx context.Context, inFlight int) error {
	cause := context.Cause(ctx)
	lastUnserved := o.lastUnservedErr.Load()
	switch {
	case o.unknownErr != nil || inFlight > 0:
		err := fmt.Errorf("%s: canceled while waiting: %w: %w", o.operation, lease.ErrOutcomeUnknown, cause)
		if lastUnserved != nil {
			return &retry.LastAttemptError{Err: err, Latest: *lastUnserved}
		}
		return err
	case o.isHeld():
		return fmt.Errorf("%w: %w", o.lastHeldErr, cause)
	case o.isThrottled():
		return retry.GiveUp(ctx, o.throttleErr, nil)
	case lastUnserved != nil && errors.Is(*lastUnserved, lease.ErrUnavailable):
		return retry.GiveUp(ctx, *lastUnserved, nil)
	default:
		return fmt.Errorf("%s: %w: %w", o.operation, lease.ErrUnavailable, cause)
	}
}
