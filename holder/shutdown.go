package holder

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

// errWorking means that a lease was not released because its work is still running.
var errWorking = fmt.Errorf("its work is still running: %w", lease.ErrUnavailable)

// Shutdown releases all leases in batches and closes the holder. New acquires fail.
//
//   - The work of every [Holder.Run] is canceled. Its lease is renewed until the work returns, and then released.
//   - All other leases end immediately, but their keys stay taken for [Config.Margin], in which their work must stop.
//     Shutdown does not wait for that. To free a key sooner, first call [Lease.Release] or [Lease.MarkWorkDone].
//   - Evicted leases are released too, as are those whose earlier release has failed, and those that are granted to an
//     acquire that is in flight or was canceled.
//
// Shutdown waits for work until ctx ends, and tries to release each lease until it runs out or ctx ends. Unreleased
// leases are listed in a [*NotReleasedError], and expire. If the outcome of an acquire stays unknown, the error is
// [lease.ErrOutcomeUnknown].
//
// Shutdown can outlast ctx:
//
//   - by up to a second, to flush the log
//   - by a second, if ctx has ended before the call
//   - by 3 s, if a [Work] function passes its own context, which Shutdown itself cancels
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

// shutdownOnce is the first call of Shutdown. It cancels all work, releases the leases as their work returns, and then
// closes the holder.
func (h *Holder) shutdownOnce(ctx context.Context) error {
	// The releases need some time even if ctx has already ended, or if it belongs to work that stopAccepting is about
	// to cancel. In those cases, releaseContext returns a context that lasts a little longer.
	ctx, cancel := h.releaseContext(ctx)
	defer cancel()
	h.stopAccepting()
	released, failed := h.releaseAsWorkReturns(ctx)
	report := shutdownReport{
		released:    released,
		notReleased: h.stillTaken(ctx, failed),
		pendingErr:  h.pendingAcquiresError(ctx),
	}
	h.close(ctx)
	defer h.log.Flush()
	return report.conclude(h.log)
}

// shutdownReport is what Shutdown has achieved when it stops waiting.
type shutdownReport struct {
	released    int
	notReleased map[*Lease]error // with the reasons
	pendingErr  error            // not nil if an acquire may still be granted
}

// conclude logs r, and returns the error of Shutdown.
func (r shutdownReport) conclude(log logqueue.Logger) error {
	switch {
	case len(r.notReleased) > 0:
		err := &NotReleasedError{}
		for l, cause := range r.notReleased {
			err.Leases = append(err.Leases, l.notReleased(cause))
		}
		log.Warn("shut down without releasing all leases; the rest will expire",
			"released", r.released, "not_released", len(r.notReleased), "error", err)
		return fmt.Errorf("shut down: %w", errors.Join(err, r.pendingErr))
	case r.pendingErr != nil:
		log.Warn("shut down with acquires in flight", "released", r.released, "error", r.pendingErr)
		return fmt.Errorf("shut down: %w", r.pendingErr)
	default:
		log.Info("shut down; no lease is left") // a count would omit those that were released before
		return nil
	}
}

// releaseAsWorkReturns releases each lease once no work runs under it, until nothing is in progress or ctx
// ends. It returns the number of released leases, and the error of each release that has failed.
//
// It works in rounds. Each round releases all leases that are idle by then. If there are none, it waits until another
// work function or acquire returns.
func (h *Holder) releaseAsWorkReturns(ctx context.Context) (released int, failed map[*Lease]error) {
	failed = map[*Lease]error{}
	for {
		round := h.beginReleaseRound(failed)
		switch {
		case len(round.leases) > 0:
			errs := h.releaseAll(ctx, round.leases, round.timeout)
			released += len(round.leases) - len(errs)
			maps.Copy(failed, errs)
		case round.moreToCome:
			inTime := h.awaitReturn(ctx, round.activityReturned)
			if !inTime {
				return released, failed
			}
		default:
			return released, failed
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
	h.step((*core.Core).Drain) // step runs a function on the state of all leases, under the holder's mutex
	h.cancelOpen()
}

// releaseRound is what Shutdown can release now, and what it must still wait for.
type releaseRound struct {
	leases  []*Lease
	timeout time.Duration // for their release: until the last of them would expire anyway

	moreToCome       bool            // work, an acquire or a cleanup is in progress
	activityReturned <-chan struct{} // closed when the next of those returns
}

// beginReleaseRound selects the leases that have no running work, except those whose release has failed in an earlier
// round. It fences them permanently (GiveUp), because a lease must be out of use before its release is sent.
func (h *Holder) beginReleaseRound(failed map[*Lease]error) (round releaseRound) {
	h.step(func(c *core.Core) {
		// The candidates are the leases whose release has failed before Shutdown, plus all current leases.
		candidates := h.releaseRetries.takeAll()
		for _, state := range c.Leases() {
			candidates[leaseOf(state)] = struct{}{}
		}

		for l := range candidates {
			if h.activities.hasWork(l) || failed[l] != nil || l.Ended() {
				continue
			}
			timeout := c.GiveUp(&l.state)
			round.timeout = max(round.timeout, timeout)
			round.leases = append(round.leases, l)
		}
		round.moreToCome = h.activities.inProgress()
		round.activityReturned = h.activities.returned
	})
	return round
}

// stillTaken returns the leases that are not released when Shutdown stops waiting, and why: their release has failed,
// they were granted during Shutdown, their work is still running, or ctx has ended.
func (h *Holder) stillTaken(ctx context.Context, failed map[*Lease]error) map[*Lease]error {
	notReleased := maps.Clone(failed)
	h.step(func(c *core.Core) {
		maps.Copy(notReleased, h.leftovers.lateGrants) // granted during Shutdown
		for _, state := range c.Leases() {
			l := leaseOf(state)
			if h.activities.hasWork(l) {
				notReleased[l] = errWorking
			} else if notReleased[l] == nil {
				notReleased[l] = fmt.Errorf("%w: %w", lease.ErrUnavailable, endCause(ctx))
			}
		}
	})
	return notReleased
}

// errClosed is the error of calls after Shutdown or Close.
var errClosed = errors.New("the holder is closed")
