package holder

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// errWorking says that a lease was not released because its work is still running.
var errWorking = fmt.Errorf("its work is still running: %w", lease.ErrUnavailable)

// Shutdown releases all leases, many in one request, and closes the holder. From the call on,
// nothing is acquired. The contexts of all works of [Holder.Run] are cancelled; the lease of a
// work is renewed until the work has returned, and then released. All other leases end at once,
// as by [Lease.Release]: finish the work under them before. If an earlier call of
// [Holder.Acquire] or [Holder.Await] is granted a lease now, that call releases it, and Shutdown
// waits for it.
//
// Shutdown waits for works as long as ctx lasts, and tries to release each lease until ctx ends
// or nothing is left of the lease. The leases that were not released are in a
// [*NotReleasedError]; they expire. If ctx ends before all calls to acquire have returned, the
// error is [lease.ErrOutcomeUnknown]. Finally it flushes the log for up to a second, even if ctx
// has ended.
//
// A second call waits for the first, or until its own ctx ends, and returns the same. After
// [Holder.Close] there is nothing to release, and Shutdown returns nil: Close has logged how
// many leases expire.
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

// shutdown is the one shutdown of a holder. err is set before done is closed.
type shutdown struct {
	done chan struct{}
	err  error
}

// shutdownOnce is the first call of Shutdown.
func (h *Holder) shutdownOnce(ctx context.Context) error {
	h.stopAccepting()
	left := map[*Lease]error{} // the leases that were not released, and why
	released := 0
	for {
		idle, busy := h.takeIdle()
		if len(idle) > 0 {
			failed := h.releaseAll(ctx, idle)
			released += len(idle) - len(failed)
			maps.Copy(left, failed)
			continue
		}
		if busy == 0 || !h.awaitReturn(ctx) {
			break
		}
	}
	maps.Copy(left, h.stillHeld(ctx))
	unanswered := h.unanswered(ctx)
	h.close()
	defer h.log.Flush()
	if len(left) == 0 && unanswered != nil {
		h.log.Warn("shut down with acquires in flight", "released", released, "error", unanswered)
		return fmt.Errorf("shut down: %w", unanswered)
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
	return fmt.Errorf("shut down: %w", errors.Join(err, unanswered))
}

// endCause returns why Shutdown stops waiting: the cause of ctx, or that the holder was closed
// meanwhile.
func endCause(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return errClosed
}

// stopAccepting refuses new leases, and ends the contexts of all waiting calls and works.
func (h *Holder) stopAccepting() {
	h.mu.Lock()
	h.refusing = true
	h.mu.Unlock()
	h.cancelOpen()
}

// takeIdle ends the leases that have no work, and returns them. busy is the number of works and
// of calls to acquire that have not returned.
func (h *Holder) takeIdle() (idle []*Lease, busy int) {
	h.mu.Lock()
	for l := range h.leases {
		if _, working := h.working[l]; !working {
			idle = append(idle, l)
		}
	}
	busy = len(h.working) + h.acquiring
	h.mu.Unlock()
	return slices.DeleteFunc(idle, func(l *Lease) bool { return !l.giveUp(lease.ReasonReleased, lease.CauseReleased) }), busy
}

// giveUp ends l for that reason. It returns false if l had ended before.
func (l *Lease) giveUp(reason lease.FenceReason, cause lease.FenceCause) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiet = true // all leases share one line
	return l.endLocked(reason, cause)
}

// awaitReturn waits until a work or a call to acquire has returned. It returns false if ctx ends
// first, or the holder is closed.
func (h *Holder) awaitReturn(ctx context.Context) bool {
	select {
	case <-h.returned:
		return true
	case <-h.stop:
	case <-ctx.Done():
	}
	return false
}

// stillHeld returns the leases that have not ended, and why: those of works that are still
// running, those that were granted too late, and those for which ctx has left no time.
func (h *Holder) stillHeld(ctx context.Context) map[*Lease]error {
	h.mu.Lock()
	defer h.mu.Unlock()
	left := maps.Clone(h.late)
	for l := range h.leases {
		left[l] = fmt.Errorf("%w: %w", lease.ErrUnavailable, endCause(ctx))
		if _, working := h.working[l]; working {
			left[l] = errWorking
		}
	}
	return left
}

// startWork registers a work under l. It returns false if the holder is closing: then the work
// must not start.
func (h *Holder) startWork(l *Lease) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.refusing {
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
	wakeup.Signal(h.returned)
	return !h.refusing || h.closed
}

// releaseAll releases leases that have ended here. It returns those that it could not release,
// and why.
func (h *Holder) releaseAll(ctx context.Context, leases []*Lease) map[*Lease]error {
	leases = slices.DeleteFunc(slices.Clone(leases), (*Lease).leaveToExpire)
	var longest time.Duration
	for _, l := range leases {
		longest = max(longest, l.releaseTime())
	}
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	left := map[*Lease]error{}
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
			if isUnserved(err) {
				again = append(again, l)
			}
		}
		if len(again) == 0 || ctx.Err() != nil || !retry.Pause(ctx, n) {
			return left
		}
		batch = again
	}
}

// isUnserved reports whether a retry after err can succeed.
func isUnserved(err error) bool { return retry.Unserved(err) || lease.CodeOf(err) == "" }

// sendReleases returns an outcome for each lease of batch.
func (h *Holder) sendReleases(ctx context.Context, batch []*Lease) []lease.Outcome {
	reqs := make([]lease.ReleaseRequest, len(batch))
	for i, l := range batch {
		reqs[i] = lease.ReleaseRequest{Key: l.key, Owner: l.Owner(), Epoch: l.epoch}
	}
	t := h.newTryObserver(nil)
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
