package holder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file sends the holder's background requests: opening its session, renewing the session, and renewing
// standalone leases in batches.
//
// The "core", the state machine in package core, decides what is due and when to retry. This file only takes
// each request from the core, sends it on a goroutine of its own, and passes the outcome back. h.step gives
// access to the core under the holder's mutex. h.lifetime ends when the holder is closed. Each request has an
// [attemptObserver], which reports its failed attempts to the holder's log of outages.

// maxSleep is the longest that renewLoop goes without reading the holder's clock. Go's timers stop while the machine is
// suspended, so a longer timer could fire well after a lease's deadline.
const maxSleep = time.Second

// renewLoop wakes the core at deadlines, and sends the requests that are due.
func (h *Holder) renewLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-h.lifetime.Done():
			return
		case <-h.wake:
		case <-timer.C:
		}

		var due core.Requests
		h.step(func(c *core.Core) {
			due = c.TakeRequests()
			h.wakeAt = c.Next()
			timer.Reset(min(maxSleep, h.wakeAt-h.clock.Monotonic()))
		})

		if due.Open != nil {
			h.wg.Go(func() { h.openSession(due.Open) })
		}
		if due.Session != nil {
			h.wg.Go(func() { h.renewSession(due.Session) })
		}
		for _, batch := range due.Batches {
			// These leases are "standalone": the session does not extend them.
			h.wg.Go(func() { h.renewBatch(batch) })
		}
	}
}

// openSession sends the request o, and reports its outcome to the core.
func (h *Holder) openSession(o *core.Opening) {
	ctx, cancel := h.withRequestTimeout(h.lifetime)
	defer cancel()
	req := o.Request
	observer := h.newAttemptObserver(nil)
	req.Clock = h.clock
	req.OnAttempt = observer.onAttempt
	result, err := h.store.OpenSession(ctx, req)
	observer.finished(err)
	h.step(func(c *core.Core) { c.Opened(o, result, err) })
	if err != nil {
		h.logFailure(&h.warnings.session, "cannot open a session; renewing leases individually", err)
	}
}

// renewSession sends the request r, and reports its outcome to the core, the metrics and the log.
func (h *Holder) renewSession(r *core.SessionRenewal) {
	ctx, cancel := h.withRequestTimeout(retry.For(h.lifetime, r.Purpose))
	defer cancel()

	req := r.Request
	observer := h.newAttemptObserver(nil)
	began := h.clock.Monotonic()
	req.Clock = h.clock
	req.OnAttempt = observer.onAttempt
	result, err := h.store.RenewSession(ctx, req)
	observer.finished(err)
	h.observeRenewal(began, err)

	// The core checks the response, and so can return an error even if the store has not.
	h.step(func(c *core.Core) { err = c.SessionRenewed(r, result, err) })
	if lease.CodeOf(err) == lease.CodeSessionLost {
		h.log.Info("session lost; renewing its leases individually", "session", req.Session, "error", err)
		return
	}

	failed := h.countRenewal(err)
	if failed {
		h.logFailure(&h.warnings.renewal, "renewals failed; retrying", err, "session", req.Session)
	}
}

// renewBatch renews standalone leases in one request, and logs at most one line for those that fail.
func (h *Holder) renewBatch(batch []core.Renewal) {
	outcomes := h.renew(retry.For(h.lifetime, core.PurposeOf(batch)), batch)
	var errs, failures []error
	h.step(func(c *core.Core) { errs = c.BatchRenewed(batch, outcomes) })
	for _, err := range errs {
		failed := h.countRenewal(err)
		if failed {
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		h.logFailure(&h.warnings.renewal, "renewals failed; retrying",
			failures[0], "failed", len(failures), "total", len(batch))
	}
}

// countRenewal counts the outcome of a renewal, and reports whether it is a failure that needs a retry. The
// loss of the lease is not such a failure, and nor is a cancellation by Close.
func (h *Holder) countRenewal(err error) bool {
	switch {
	case err == nil:
		h.calls.renewed.Add(1)
	case errors.Is(err, retry.ErrSkipped):
	case lease.CodeOf(err) != lease.CodeLost && h.lifetime.Err() == nil:
		h.calls.failed.Add(1)
		return true
	}
	return false
}

// observeRenewal records the latency of a request that has just returned.
func (h *Holder) observeRenewal(began time.Duration, err error) {
	if errors.Is(err, retry.ErrSkipped) {
		return
	}
	latency := h.clock.Monotonic() - began
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recorder.observeRenewal(latency)
}

// logFailure logs the failure of a background request, unless Close has canceled it. A rejection by the cluster is a
// warning, at most once per rejectionWarnInterval. Everything else is logged at debug level.
func (h *Holder) logFailure(limiter *warnLimiter, message string, err error, about ...any) {
	if h.lifetime.Err() != nil {
		return
	}
	level := slog.LevelDebug // if no node has served the request, the attemptObserver reports the outage
	if !retry.Unserved(err) {
		warn := limiter.allow(rejectionWarnInterval)
		if warn {
			level = slog.LevelWarn
		}
	}
	h.log.Log(context.Background(), level, message, append(about, "error", err)...)
}

// renew sends batch in one request, and returns an outcome for each renewal.
func (h *Holder) renew(ctx context.Context, batch []core.Renewal) []lease.Outcome {
	ctx, cancel := h.withRequestTimeout(ctx)
	defer cancel()
	reqs := make([]lease.RenewRequest, len(batch))
	for i, r := range batch {
		reqs[i] = h.core.Request(r)
		reqs[i].Clock = h.clock
	}
	observer := h.newAttemptObserver(nil)
	// The batch is one call, so the observer follows only its first renewal. If the call fails as a whole,
	// every outcome has that error.
	reqs[0].OnAttempt = observer.onAttempt
	began := h.clock.Monotonic()
	outcomes := h.sendRenewals(ctx, reqs)
	observer.finished(outcomes[0].Err)
	h.observeRenewal(began, outcomes[0].Err)
	return outcomes
}

// sendRenewals calls Renew for one request and BatchRenew for several. It returns one outcome
// for each request.
func (h *Holder) sendRenewals(ctx context.Context, reqs []lease.RenewRequest) []lease.Outcome {
	if len(reqs) == 1 {
		result, err := h.store.Renew(ctx, reqs[0])
		return []lease.Outcome{{Result: result, Err: err}}
	}
	outcomes, err := h.store.BatchRenew(ctx, reqs)
	return eachOutcome(len(reqs), outcomes, err)
}

// eachOutcome returns the outcomes of the n requests of a batch. If the call failed as a whole, each
// has its error.
func eachOutcome(n int, outcomes []lease.Outcome, err error) []lease.Outcome {
	if err == nil && len(outcomes) != n {
		err = fmt.Errorf("a batch of %d has %d outcomes: %w", n, len(outcomes), lease.ErrOutcomeUnknown)
	}
	if err != nil {
		return slices.Repeat([]lease.Outcome{{Err: err}}, n)
	}
	return outcomes
}

// withRequestTimeout limits ctx to TTL minus margin. A renewal counts from when it was sent, so a later
// response would give the lease a deadline that has already passed.
func (h *Holder) withRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, h.config.timing().Window())
}
