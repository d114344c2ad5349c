package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Work can deadlock by waiting for itself: it awaits a key that it already holds, or calls Shutdown, which
// waits for the work. To detect that, the context of the work records the leases that enclose it, and a
// call with such a context fails or times out. A call with an unrelated context cannot be recognized, so
// the holder only warns when it has waited for long.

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

// checkNesting rejects a wait without a deadline if the enclosing work holds every key that could end it.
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

// releaseContext returns the context that limits Release or Shutdown. These calls cancel the context
// of the work or the lease, so they outlast its cancellation, but not its deadline.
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

// warnOfSelfWait warns if err shows that q has long been waiting for a lease of its own owner.
func (q *acquisition) warnOfSelfWait(err error) {
	held, ok := errors.AsType[*lease.HeldError](err)
	if !ok || held.Record.Owner != q.req.Owner || time.Since(q.firstSince) < selfWaitWarnDelay {
		return
	}
	warn := q.holder.selfWaits.allow(selfWaitWarnInterval)
	if warn {
		q.holder.log.Warn("still waiting for a key that the same owner holds; locks are not reentrant",
			"key", q.req.Key)
	}
}

// warnIfBlocked logs message unless stop is called soon.
func (h *Holder) warnIfBlocked(message string) (stop func() bool) {
	return time.AfterFunc(selfWaitWarnDelay, func() { h.log.Warn(message) }).Stop
}
