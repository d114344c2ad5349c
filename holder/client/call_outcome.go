package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A call can make several attempts, even at the same time: the client retries an attempt that fails, and duplicates one
// that is slow. This file combines what they return into the one result of the call.

// reply is the response to an attempt, and the time at which that attempt was sent. A holder counts the remaining time
// of a lease from then.
type reply[R any] struct {
	resp           R
	sentAt         time.Duration   // a reading of the caller's clock, rpc.clock
	renewalsSentAt []time.Duration // for a batch of renewals: a reading of each request's own clock
}

// callOutcome collects what the attempts of a call have returned. Its result is the first of these that exists:
//
//  1. A success.
//  2. A rejection, which is a definite error from a node, such as "held".
//  3. The error of an attempt that no node has served, such as a timeout.
type callOutcome[R any] struct {
	succeeded bool
	reply     reply[R]  // of the first success
	rejection error     // a node's definite error, or nil
	lastErr   lastError // of the attempts that were not served
	// unknownErr is the error of the latest attempt that may have been applied, or nil. If there is one, the call must
	// not report that nothing was applied.
	unknownErr error
}

func (o *callOutcome[R]) noteSuccess(r reply[R]) {
	o.succeeded = true
	o.reply = r
}

// noteRejection records a rejection. It replaces an earlier rejection, unless it is inconclusive.
func (o *callOutcome[R]) noteRejection(err error) {
	if o.rejection == nil || !inconclusive(err) {
		o.rejection = err
	}
}

func (o *callOutcome[R]) noteUnknown(err error) { o.unknownErr = err }

// abort records why no further attempt can be sent.
func (o *callOutcome[R]) abort(err error) { o.lastErr.err = err }

func (o *callOutcome[R]) isRejected() bool { return o.rejection != nil }

// result returns the result of a call whose attempts have all ended.
func (o *callOutcome[R]) result(ctx context.Context) (reply[R], error) {
	switch {
	case o.succeeded:
		return o.reply, nil
	case o.isRejected():
		return reply[R]{}, protocol.KeepUnknown(o.unknownErr, o.rejection)
	default:
		return reply[R]{}, retry.GiveUp(ctx, o.lastErr.err, o.unknownErr)
	}
}

// inconclusive reports whether a rejection says nothing about the other attempts of its call.
//
// For example, one node can reject an attempt for overload while another applies it. [protocol.KeepUnknown] has
// the list of such errors: it leaves an unknown outcome unknown exactly if the error that follows is one of them.
func inconclusive(rejection error) bool {
	return errors.Is(protocol.KeepUnknown(lease.ErrOutcomeUnknown, rejection), lease.ErrOutcomeUnknown)
}
