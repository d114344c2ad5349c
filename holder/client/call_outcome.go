package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// reply is the response to an attempt, and the time at which that attempt was sent. A lease counts from then.
type reply[R any] struct {
	resp           R
	sentAt         time.Duration   // on the clock of the [rpc]
	renewalsSentAt []time.Duration // for a batch of renewals, on the clock of each
}

// callOutcome combines what the attempts of a call have returned. A success takes precedence over a rejection, and
// that over attempts that no node has served.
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

// noteRejection records a definite error. An inconclusive one does not replace an earlier one.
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
		return reply[R]{}, lease.KeepUnknown(o.unknownErr, o.rejection)
	default:
		return reply[R]{}, retry.GiveUp(ctx, o.lastErr.err, o.unknownErr)
	}
}

// inconclusive reports whether a rejection says nothing about the other attempts of its call.
//
// For example, one node can reject an attempt for overload while another applies it. These are the rejections
// after which [lease.KeepUnknown] leaves an outcome unknown.
func inconclusive(rejection error) bool {
	return errors.Is(lease.KeepUnknown(lease.ErrOutcomeUnknown, rejection), lease.ErrOutcomeUnknown)
}
