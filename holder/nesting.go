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
// Work also deadlocks if it calls Shutdown, which waits for all work. To detect both cases, the work's context records
// the "enclosing" leases under which the work runs, here the lease on "a". A call with that context fails or times out
// instead of blocking forever. If the work passes an unrelated context, the holder can only warn after a long wait.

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

// releaseContext returns the context under which Release or Shutdown runs, given the caller's ctx:
//
//   - If ctx has already ended, the call still gets a short time.
//   - If ctx belongs to a lease or its work, the call itself cancels ctx, and so would abort before it has released
//     anything. The result therefore outlasts that cancellation by releaseGrace, but keeps the deadline of ctx.
//   - Any other ctx is used as it is.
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
		q.holder.log.Warn("still waiting for a key that the same owner holds, in this process or another; "+
			"locks are not reentrant", "key", q.req.Key)
	}
}

// warnIfBlocked logs message unless stop is called soon.
func (h *Holder) warnIfBlocked(message string) (stop func() bool) {
	return time.AfterFunc(selfWaitWarnDelay, func() { h.log.Warn(message) }).Stop
}
