package holder

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// errWorking means that a lease was not released because its work is still running.
var errWorking = fmt.Errorf("its work is still running: %w", lease.ErrUnavailable)

// Shutdown releases all leases in batches and closes the holder. New acquires fail. It cancels the
// work of every [Holder.Run], and renews each of those leases until its work returns. All other
// leases end immediately, as with [Lease.Release], so finish using them first. That includes evicted
// leases, and those whose release has failed. If an acquire that is in flight or was canceled is
// granted a lease, Shutdown waits until that is released too.
//
// Shutdown waits for work until ctx ends, and tries to release each lease until it runs out or ctx
// ends. Unreleased leases are listed in a [*NotReleasedError], and expire. If the outcome of an
// acquire stays unknown, the error is [lease.ErrOutcomeUnknown]. Finally, Shutdown flushes the log
// for up to a second, even if ctx has ended. A ctx that has ended before the call counts as a
// timeout of a second.
//
// Further calls wait for the first and return its result, unless their own context ends. After
// [Holder.Close], Shutdown releases nothing and returns nil.
func (h *Holder) Shutdown(ctx context.Context) error {
	h.mu.Lock()
	s, first := h.shutdown, h.shutdown == nil
	if first {
		s = &shutdown{done: make(chan struct{})}
		h.shutdown = s
	}
	h.mu.Unlock()
	if first {
		defer close(s.done)
		s.err = h.shutdownOnce(ctx)
		return s.err
	}
	select {
	case <-s.done:
		return s.err
	case <-ctx.Done():
		return fmt.Errorf("shut down: another call is still releasing leases: %w: %w", lease.ErrUnavailable, context.Cause(ctx))
	}
}

// shutdown is the result of the first Shutdown. err is set before done is closed.
type shutdown struct {
	done chan struct{}
	err  error
}

// shutdownOnce is the first call of Shutdown.
func (h *Holder) shutdownOnce(ctx context.Context) error {
	ctx, cancel := graceIfEnded(ctx)
	defer cancel()
	h.stopAccepting()
	left := map[*Lease]error{} // the leases that were not released, and why
	released := 0
	for {
		returned := h.endIdle()
		if idle := h.takeUnreleased(); len(idle) > 0 {
			failed := h.releaseAll(ctx, idle)
			released += len(idle) - len(failed)
			maps.Copy(left, failed)
			continue
		}
		if returned == nil || !h.awaitReturn(ctx, returned) {
			break
		}
	}
	maps.Copy(left, h.stillHeld(ctx))
	pending := h.pendingAcquiresError(ctx)
	h.close(ctx)
	defer h.log.Flush()
	if len(left) == 0 && pending != nil {
		h.log.Warn("shut down with acquires in flight", "released", released, "error", pending)
		return fmt.Errorf("shut down: %w", pending)
	}
	if len(left) == 0 {
		h.log.Info("shut down", "released", released)
		return nil
	}
	err := &NotReleasedError{}
	for l, cause := range left {
		err.Leases = append(err.Leases, l.notReleased(cause))
	}
	h.log.Warn("shut down without releasing all leases; the rest will expire", "released", released, "not_released", len(left), "error", err)
	return fmt.Errorf("shut down: %w", errors.Join(err, pending))
}

// endCause returns why a call stops: the cause of ctx, or that the holder was closed
// meanwhile.
func endCause(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return errClosed
}

// stopAccepting rejects new leases, and cancels all acquires and work functions.
func (h *Holder) stopAccepting() {
	h.mu.Lock()
	h.closing = true
	h.mu.Unlock()
	h.cancelOpen()
}

// endIdle ends the leases without running work. If work functions, acquires or cleanups are in
// progress, it returns a channel that is closed when one of them returns.
func (h *Holder) endIdle() (returned <-chan struct{}) {
	var idle []*Lease
	h.mu.Lock()
	for _, l := range h.leases.all() {
		if _, working := h.working[l]; !working {
			idle = append(idle, l)
		}
	}
	if len(h.working)+h.acquiring+len(h.cleanups) > 0 {
		returned = h.returned
	}
	h.mu.Unlock()
	for _, l := range idle {
		l.endQuietly(lease.ReasonReleased, lease.CauseReleased)
	}
	return returned
}

// takeUnreleased removes and returns the unreleased leases without running work.
func (h *Holder) takeUnreleased() (idle []*Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unreleased.prune(h.clock.Monotonic())
	for l := range h.unreleased.expiry {
		if _, working := h.working[l]; !working {
			idle = append(idle, l)
			delete(h.unreleased.expiry, l)
		}
	}
	return idle
}

// noteReturnLocked wakes Shutdown and Close.
func (h *Holder) noteReturnLocked() {
	if h.closing {
		close(h.returned)
		h.returned = make(chan struct{})
	}
}

// remainingLocked returns the leases that the store may still have.
func (h *Holder) remainingLocked() []*Lease {
	return slices.AppendSeq(h.leases.all(), maps.Keys(h.unreleased.expiry))
}

// endQuietly ends l, logging only at debug level. It returns false if l had already ended.
func (l *Lease) endQuietly(reason lease.FenceReason, cause lease.FenceCause) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiet = true // the caller logs a summary
	return l.endLocked(reason, cause)
}

// awaitReturn waits for returned. It returns false if ctx ends or the holder is closed first.
func (h *Holder) awaitReturn(ctx context.Context, returned <-chan struct{}) bool {
	select {
	case <-returned:
		return true
	case <-h.stop:
	case <-ctx.Done():
	}
	return false
}

// stillHeld returns the unreleased leases with the reason: running work, a late grant, or the end
// of ctx.
func (h *Holder) stillHeld(ctx context.Context) map[*Lease]error {
	h.mu.Lock()
	defer h.mu.Unlock()
	left := maps.Clone(h.late)
	for _, l := range h.remainingLocked() {
		left[l] = fmt.Errorf("%w: %w", lease.ErrUnavailable, endCause(ctx))
		if _, working := h.working[l]; working {
			left[l] = errWorking
		}
	}
	return left
}

// startWork registers work under l. If it returns false, the holder is closing and the work must
// not start.
func (h *Holder) startWork(l *Lease) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closing {
		return false
	}
	h.working[l] = struct{}{}
	return true
}

// endWork ends the registration of the work under l. It returns false if Shutdown releases l.
func (h *Holder) endWork(l *Lease) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.working, l)
	h.noteReturnLocked()
	return !h.closing || h.closed
}

// releaseAll releases leases that have ended locally, and returns the failures.
func (h *Holder) releaseAll(ctx context.Context, leases []*Lease) map[*Lease]error {
	var longest time.Duration
	for _, l := range leases {
		longest = max(longest, l.releaseTime())
	}
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	left := map[*Lease]error{}
	sortByKey(leases)
	for batch := range slices.Chunk(leases, lease.MaxBatchRelease) {
		maps.Copy(left, h.releaseBatch(ctx, batch))
	}
	return left
}

// releaseBatch releases the leases of batch. It retries those that were not served until ctx
// ends.
func (h *Holder) releaseBatch(ctx context.Context, batch []*Lease) map[*Lease]error {
	left := map[*Lease]error{}
	for n := 0; ; n++ {
		outcomes := h.sendReleases(ctx, batch)
		var again []*Lease
		for i, l := range batch {
			err := outcomes[i].Err
			delete(left, l)
			if l.noteReleased(err) {
				continue
			}
			left[l] = err
			if isRetryable(err) {
				again = append(again, l)
			}
		}
		if len(again) == 0 || ctx.Err() != nil || !retry.Wait(ctx, n) {
			return left
		}
		batch = again
	}
}

// isRetryable reports whether a retry after err can succeed.
func isRetryable(err error) bool { return retry.Unserved(err) || lease.CodeOf(err) == "" }

// sendReleases returns an outcome for each lease of batch.
func (h *Holder) sendReleases(ctx context.Context, batch []*Lease) []lease.Outcome {
	reqs := make([]lease.ReleaseRequest, len(batch))
	for i, l := range batch {
		reqs[i] = l.releaseRequest()
	}
	t := h.newAttemptObserver(nil)
	outcomes, err := h.store.BatchRelease(ctx, reqs)
	t.finished(err)
	return eachOutcome(len(reqs), outcomes, err)
}

// noteReleased records the result of a release, and reports whether the store certainly no
// longer has l.
func (l *Lease) noteReleased(err error) bool {
	if _, lost := asLost(err); err != nil && !lost {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.noteEndedLocked()
	return true
}

// releaseTime returns how long to try to release l.
func (l *Lease) releaseTime() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.holder.timing.release(l.end, l.holder.clock.Monotonic())
}

// errClosed is the error of calls after Shutdown or Close.
var errClosed = errors.New("the holder is closed")
