package retry

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Purpose is why a holder calls the store. It tells the client whether the call's first attempt is free, or draws on
// the [Budget]. It travels in the context, so that it passes through any wrapper of the store.
type Purpose uint8

const (
	// First is a first attempt or a scheduled renewal, and is free.
	First Purpose = iota
	// Recovery repeats a call that has failed, or cleans up after an outage. It waits for a token.
	Recovery
	// Deferred repeats a call that the cluster has rejected with a retry delay. It waits for a spare token.
	Deferred
	// Optional duplicates a call that is still in progress. Without a spare token, it fails with [ErrSkipped].
	Optional
)

// PurposeAfter returns the purpose of a call that follows one with that error.
func PurposeAfter(err error) Purpose {
	switch {
	case err == nil || lease.CodeOf(err) == lease.CodeHeld: // to go on waiting is no retry
		return First
	case protocol.RetryAfter(err) > 0:
		return Deferred
	default:
		return Recovery
	}
}

// ErrBackingOff means that a call has ended before it got a token.
var ErrBackingOff = fmt.Errorf("%w: not sent, because the client is backing off", lease.ErrUnavailable)

// ErrSkipped means that an [Optional] call was not sent.
var ErrSkipped = fmt.Errorf("skipped an optional request: %w", lease.ErrUnavailable)

type purposeKey struct{}

// For returns a context for calls with that purpose.
func For(ctx context.Context, p Purpose) context.Context {
	if p == PurposeOf(ctx) {
		return ctx
	}
	return context.WithValue(ctx, purposeKey{}, p)
}

// Again returns the context for a call that follows that many failures.
func Again(ctx context.Context, failures int) context.Context {
	if failures == 0 {
		return ctx
	}
	return For(ctx, Recovery)
}

// PurposeOf returns the purpose of a call with ctx.
func PurposeOf(ctx context.Context) Purpose {
	p, _ := ctx.Value(purposeKey{}).(Purpose)
	return p
}
