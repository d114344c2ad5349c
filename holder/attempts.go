package holder

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// attemptObserver follows one call to the store, for the holder's counters and its log of outages.
//
// A store may make several attempts within a call, and report the failed ones to the request's OnAttempt
// callback. Use onAttempt() as that callback, and call finished() with the call's result. An attempt is "unserved"
// if no node responded, or the node could not process it.
type attemptObserver struct {
	holder *Holder
	// failures counts the attempts that were not served. May be nil.
	failures *atomic.Uint64
	reported bool // the store has called onAttempt
}

// newAttemptObserver returns the observer of a new call. failures may be nil.
func (h *Holder) newAttemptObserver(failures *atomic.Uint64) *attemptObserver {
	h.calls.requests.Add(1)
	return &attemptObserver{holder: h, failures: failures}
}

// onAttempt observes an attempt that did not end the call.
func (o *attemptObserver) onAttempt(err error) {
	o.reported = true
	o.count(err)
}

// finished observes the end of the call. The caller must hold no mutex.
func (o *attemptObserver) finished(err error) {
	// Any call can reveal a rollback: the cluster has lost state, and may grant the same epochs again. So end all
	// leases, and drop the releases that wait for a retry. A late release of epoch 7 could otherwise end a new lease
	// that has also got epoch 7.
	if lease.CodeOf(err) == lease.CodeRolledBack {
		o.holder.step(func(c *core.Core) {
			c.RolledBack()
			o.holder.releaseRetries.dropAll()
		})
	}

	// If the call has failed because its attempts were unserved, onAttempt has counted those.
	alreadyCounted := o.reported && retry.Unserved(err)
	if !alreadyCounted {
		o.count(err)
	}
}

// count records whether one attempt was served.
func (o *attemptObserver) count(err error) {
	switch {
	case !retry.Unserved(err):
		o.holder.availability.Served()
	case errors.Is(err, context.Canceled), errors.Is(err, retry.ErrSkipped): // neither says anything about the cluster
	default: // unserved
		var addr string
		if attempt, ok := errors.AsType[*retry.AttemptError](err); ok {
			addr = attempt.Addr
		}
		o.holder.availability.Failed(addr, err)
		if o.failures != nil {
			o.failures.Add(1)
		}
	}
}
