package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Work, the function that [Holder.Run] runs under a lease, can deadlock by waiting for itself:
//
//	h.Run(ctx, "a", func(ctx context.Context, _ *Lease) error {
//		_, err := h.Await(ctx, "a") // "a" is released only when this function returns
//		return err
//	})
//
// It can also call Shutdown, which waits for all work. To detect both, the context of the work records the
// leases that "enclose" it, here that of "a". A call with such a context fails or times out. A call with an
// unrelated context cannot be recognized, so the holder only warns when it has waited for long.

const (
	// selfWaitWarnDelay is long enough that goroutines which take turns at a key cause no warning.
	selfWaitWarnDelay    = 10 * time.Second
	selfWaitWarnInterval = 10 * time.Minute
)

// enclosingKey is the context key for the leases of one holder that the caller's work runs under.
type enclosingKey struct{ holder *Holder }

// enclose returns the context for work under l.
func (h *Holder) enclose(ctx context.Context, l *Lease) context.Context {
	return context.WithValue(ctx, enclosingKey{h}, append(h.enclosing(ctx), l))
}

// enclosing returns the held leases from whose work ctx is derived.
func (h *Holder) enclosing(ctx context.Context) []*Lease {
	leases, _ := ctx.Value(enclosingKey{h}).([]*Lease)
	return slices.DeleteFunc(slices.Clone(leases), func(l *Lease) bool { return !l.Held() })
}

// checkNesting rejects a wait that could never end: it has no deadline, and the enclosing work holds key. With
// [WithSlots], any of several candidate keys would end the wait, so it is rejected only if the work holds them
// all.
func (h *Holder) checkNesting(ctx context.Context, key string, o acquireOptions) error {
	if _, limited := ctx.Deadline(); limited {
		return nil
	}
	enclosing := h.enclosing(ctx)
	for _, candidate := range o.candidates(key) {
		if !slices.ContainsFunc(enclosing, func(l *Lease) bool { return l.Key() == candidate }) {
			return nil
		}
	}
	return &lease.InvalidError{
		Field:   "key",
		Problem: fmt.Sprintf("%q is held by the enclosing work, and locks are not reentrant", key),
		Limit:   "another key, unless the work does not wait for this call and the context has a deadline",
	}
}

// releaseContext returns the context that limits a call of Release or Shutdown with ctx.
//
// If ctx is the context of a lease or its work, the call itself cancels ctx, and would abort before it has
// released anything. The result therefore lasts for releaseGrace after that cancellation, though not beyond the
// deadline of ctx. Any other ctx is used as it is, unless it has already ended; the call then gets a short
// timeout.
func (h *Holder) releaseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() != nil || ctx.Value(enclosingKey{h}) == nil {
		return graceIfEnded(ctx)
	}
	longer, cancelLonger := withGrace(ctx, releaseGrace)
	deadline, limited := ctx.Deadline()
	if !limited {
		return longer, cancelLonger
	}
	bounded, cancelBounded := context.WithDeadline(longer, deadline)
	return bounded, func() {
		cancelBounded()
		cancelLonger()
	}
}

// warnOfSelfWait is called with each error that the waiting acquire q gets. It warns if q has long been next in
// line for a key that is held under this holder's own owner name.
func (q *acquisition) warnOfSelfWait(err error) {
	held, ok := errors.AsType[*lease.HeldError](err)
	if !ok || held.Record.Owner != q.req.Owner || time.Since(q.headOfQueueSince) < selfWaitWarnDelay {
		return
	}
	warn := q.holder.warnings.selfWait.allow(selfWaitWarnInterval)
	if warn {
		q.holder.log.Warn("still waiting for a key that the same owner holds; locks are not reentrant",
			"key", q.req.Key)
	}
}

// warnIfBlocked logs message unless stop is called soon.
func (h *Holder) warnIfBlocked(message string) (stop func() bool) {
	return time.AfterFunc(selfWaitWarnDelay, func() { h.log.Warn(message) }).Stop
}
