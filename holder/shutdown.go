package holder

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// Shutdown must not release a lease that is still in use, nor miss one that is about to be granted. So it waits
// for three kinds of activity, which the holder tracks:
//
//	h.working    the leases under which Run is running a work function; all other leases are "idle"
//	h.acquiring  the acquires in flight
//	h.cleanups   the background tasks that free a key after its caller has given up (abandon.go)
//
// It releases the idle leases, waits until one activity returns, and repeats that until none is left.
//
// The leases themselves are in the "core", the state machine in package core, to which h.step gives access
// under the holder's mutex. The core is "draining" once Shutdown or Close has begun.

// errWorking means that a lease was not released because its work is still running.
var errWorking = fmt.Errorf("its work is still running: %w", lease.ErrUnavailable)

// Shutdown releases all leases in batches and closes the holder. New acquires fail. It cancels the work of every
// [Holder.Run], and renews each of those leases until its work returns. All other leases end immediately, as with
// [Lease.Release], so finish using them first. Evicted leases are released too, as are those whose earlier release has
// failed. If an acquire that is in flight or was canceled is granted a lease, Shutdown waits until that is released
// too.
//
// Shutdown waits for work until ctx ends, and tries to release each lease until it runs out or ctx
// ends. Unreleased leases are listed in a [*NotReleasedError], and expire. If the outcome of an
// acquire stays unknown, the error is [lease.ErrOutcomeUnknown]. Finally, Shutdown flushes the log
// for up to a second, even if ctx has ended.
//
// If ctx has already ended, Shutdown still tries for a second. If a [Work] function calls Shutdown with its own
// context, Shutdown cancels that context along with the work, but continues for another 3 s.
//
// Further calls wait for the first and return its result, unless their own context ends. After
// [Holder.Close], Shutdown releases nothing and returns nil.
func (h *Holder) Shutdown(ctx context.Context) error {
	h.mu.Lock()
	s := h.shutdown
	first := s == nil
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
		return fmt.Errorf("shut down: another call is still releasing leases: %w: %w",
			lease.ErrUnavailable, context.Cause(ctx))
	}
}

// shutdown is the result of the first Shutdown. err is set before done is closed.
type shutdown struct {
	done chan struct{}
	err  error
}

// shutdownOnce is the first call of Shutdown.
func (h *Holder) shutdownOnce(ctx context.Context) error {
	ctx, cancel := h.releaseContext(ctx)
	defer cancel()
	h.stopAccepting()
	released, notReleased := h.releaseAsWorkReturns(ctx)
	h.addStillHeld(ctx, notReleased)
	pendingErr := h.pendingAcquiresError(ctx) // not nil if an acquire may still be granted
	h.close(ctx)
	defer h.log.Flush()

	if len(notReleased) == 0 && pendingErr != nil {
		h.log.Warn("shut down with acquires in flight", "released", released, "error", pendingErr)
		return fmt.Errorf("shut down: %w", pendingErr)
	}
	if len(notReleased) == 0 {
		h.log.Info("shut down", "released", released)
		return nil
	}

	err := &NotReleasedError{}
	for l, cause := range notReleased {
		err.Leases = append(err.Leases, l.notReleased(cause))
	}
	h.log.Warn("shut down without releasing all leases; the rest will expire",
		"released", released, "not_released", len(notReleased), "error", err)
	return fmt.Errorf("shut down: %w", errors.Join(err, pendingErr))
}

// releaseAsWorkReturns releases each lease once no work runs under it, until nothing is in progress or ctx
// ends. It returns the number of released leases, and the error of each release that has failed.
func (h *Holder) releaseAsWorkReturns(ctx context.Context) (released int, notReleased map[*Lease]error) {
	notReleased = map[*Lease]error{}
	for {
		idle, timeout, activityReturned := h.giveUpIdle(notReleased)
		if len(idle) > 0 {
			releaseErrs := h.releaseAll(ctx, idle, timeout)
			released += len(idle) - len(releaseErrs)
			maps.Copy(notReleased, releaseErrs)
			continue
		}

		if activityReturned == nil { // no activity is in progress
			return released, notReleased
		}
		inTime := h.awaitReturn(ctx, activityReturned)
		if !inTime {
			return released, notReleased
		}
	}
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
	h.step((*core.Core).Drain)
	h.cancelOpen()
}

// giveUpIdle fences the idle leases permanently, which must precede their release. It skips those in releaseErrs, which
// Shutdown has already tried. It returns:
//
//   - idle, the leases to release;
//   - timeout, how long to try, which is until the last of them would expire anyway;
//   - activityReturned, a channel that is closed when the next activity returns, or nil if there is none.
func (h *Holder) giveUpIdle(
	releaseErrs map[*Lease]error,
) (idle []*Lease, timeout time.Duration, activityReturned <-chan struct{}) {
	h.step(func(c *core.Core) {
		// Take over the releases that failed before Shutdown, and were being retried in the background.
		all := map[*Lease]struct{}{}
		maps.Copy(all, h.unreleased)
		clear(h.unreleased)
		for _, state := range c.Leases() {
			all[leaseOf(state)] = struct{}{}
		}

		for l := range all {
			if _, working := h.working[l]; !working && releaseErrs[l] == nil && !l.Ended() {
				releaseTimeout := c.GiveUp(&l.state)
				timeout = max(timeout, releaseTimeout)
				idle = append(idle, l)
			}
		}
		activities := len(h.working) + h.acquiring + len(h.cleanups)
		if activities > 0 {
			activityReturned = h.activityReturned
		}
	})
	return idle, timeout, activityReturned
}

// noteReturnLocked wakes Shutdown and Close, because an activity has returned.
func (h *Holder) noteReturnLocked() {
	if h.core.Draining() {
		close(h.activityReturned)
		h.activityReturned = make(chan struct{})
	}
}

// awaitReturn waits for activityReturned. It returns false if ctx ends or the holder is closed first.
func (h *Holder) awaitReturn(ctx context.Context, activityReturned <-chan struct{}) bool {
	// Work that calls Shutdown with a context that never ends would wait for itself forever.
	const warning = "Shutdown is still waiting for work or requests; work that calls it must pass its own context"
	cancelWarning := h.warnIfBlocked(warning)
	defer cancelWarning()
	select {
	case <-activityReturned:
		return true
	case <-h.lifetime.Done():
	case <-ctx.Done():
	}
	return false
}

// addStillHeld completes notReleased when Shutdown stops waiting. It adds each remaining lease with its reason:
// it was granted during Shutdown, its work is still running, or ctx has ended.
func (h *Holder) addStillHeld(ctx context.Context, notReleased map[*Lease]error) {
	h.step(func(c *core.Core) {
		maps.Copy(notReleased, h.lateGrants)
		for _, state := range c.Leases() {
			l := leaseOf(state)
			if _, working := h.working[l]; working {
				notReleased[l] = errWorking
			} else if notReleased[l] == nil {
				notReleased[l] = fmt.Errorf("%w: %w", lease.ErrUnavailable, endCause(ctx))
			}
		}
	})
}

// registerWork registers work under l. If it returns false, the holder is closing and the work must
// not start.
func (h *Holder) registerWork(l *Lease) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.core.Draining() {
		return false
	}
	h.working[l] = struct{}{}
	return true
}

// unregisterWork records that the work under l has returned, and reports whether the caller must release l. It need
// not while Shutdown is in progress, which releases l in a batch.
func (h *Holder) unregisterWork(l *Lease) (mustRelease bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.working, l)
	h.noteReturnLocked()
	return !h.core.Draining() || h.closed
}

// errClosed is the error of calls after Shutdown or Close.
var errClosed = errors.New("the holder is closed")
