package holder

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// attemptObserver counts the attempts of one store call and reports them to the outage log.
type attemptObserver struct {
	holder *Holder
	// failures counts the attempts that were not served. May be nil.
	failures *atomic.Uint64
	reported bool // the store calls onAttempt
}

// newAttemptObserver returns the observer of a new call. failures may be nil.
func (h *Holder) newAttemptObserver(failures *atomic.Uint64) *attemptObserver {
	h.calls.requests.Add(1)
	return &attemptObserver{holder: h, failures: failures}
}

// onAttempt observes an attempt that did not end the call.
func (t *attemptObserver) onAttempt(err error) {
	t.reported = true
	t.count(err)
}

// finished observes the end of the call. The caller must hold no mutex.
func (t *attemptObserver) finished(err error) {
	if lease.CodeOf(err) == lease.CodeRolledBack {
		t.holder.step(func(c *core.Core) {
			c.RolledBack()
			clear(t.holder.unreleased)
		})
	}
	if !t.reported || !retry.Unserved(err) { // otherwise onAttempt has counted it
		t.count(err)
	}
}

func (t *attemptObserver) count(err error) {
	switch {
	case !retry.Unserved(err):
		t.holder.availability.Served()
	case errors.Is(err, context.Canceled): // canceled by the caller
	default:
		var addr string
		if try, ok := errors.AsType[*retry.AttemptError](err); ok {
			addr = try.Addr
		}
		t.holder.availability.Failed(addr, err)
		if t.failures != nil {
			t.failures.Add(1)
		}
	}
}
