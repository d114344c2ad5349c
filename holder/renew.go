package holder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// maxSleep bounds how long the loop relies on a timer: Go's timers stop while the machine
// sleeps, and the holder's clock does not.
const maxSleep = time.Second

// maxBatches limits the open requests that renew standalone leases, and so a holder's share of a
// node's memory for calls: about 8 MiB with short keys.
const maxBatches = 32

// renewLoop fences leases at their deadlines, and starts the renewals that are due.
func (h *Holder) renewLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-h.stop:
			return
		case <-h.wake:
		case <-timer.C:
		}
		now := h.clock.Monotonic()
		h.checkDeadlines(now)
		due := h.takeDue(now)
		if due.open {
			h.wg.Go(h.openSession)
		}
		if due.session != nil {
			h.wg.Go(due.session.renew)
		}
		if len(due.leases) > 0 {
			h.wg.Go(func() { h.renewAll(due.leases) })
		}
		timer.Reset(min(maxSleep, max(0, h.arm()-h.clock.Monotonic())))
	}
}

func (h *Holder) checkDeadlines(now time.Duration) {
	if s := h.session.Load(); s != nil {
		s.checkDeadline(now)
	}
	for l := h.takeDeadline(now); l != nil; l = h.takeDeadline(now) {
		l.mu.Lock()
		l.checkDeadlineLocked(now)
		l.mu.Unlock()
	}
}

// checkDeadlineLocked fences the lease if its deadline has passed, and otherwise schedules the next check.
func (l *Lease) checkDeadlineLocked(now time.Duration) {
	if l.checkAtLocked(now) == nil {
		l.watchDeadlineLocked()
	}
}

// renewal is a started renewal of a lease.
type renewal struct {
	lease   *Lease
	number  uint64
	session lease.SessionID // to attach it to, or 0
	size    int             // of its batch
}

// progress tracks the renewals of a lease or a session. They overlap, and end in any order.
type progress struct {
	// started and succeeded are the numbers of the latest renewal and the latest successful one.
	started, succeeded uint64
	// rejection is the error of the latest renewal, if the store rejected it without ending the lease.
	rejection error
}

func (p *progress) start() uint64 {
	p.started++
	return p.started
}

// succeed records a success, and reports whether that renewal is the latest.
func (p *progress) succeed(number uint64) bool {
	p.succeeded, p.rejection = max(p.succeeded, number), nil
	return number == p.started
}

// fail records a failure, and reports whether that renewal is the latest.
func (p *progress) fail(number uint64, err error) bool {
	if number > p.succeeded {
		if p.rejection = err; isRetryable(err) {
			p.rejection = nil
		}
	}
	return number == p.started
}

func (p progress) unconfirmed() bool { return p.started > p.succeeded }

// renewAll renews leases in as few requests as possible. It does not wait for their earlier
// renewals: the store accepts them in any order.
func (h *Holder) renewAll(leases []*Lease) {
	queue := slices.DeleteFunc(leases, func(l *Lease) bool { return !l.queueRenewal() })
	for batch := range slices.Chunk(queue, lease.MaxBatchRenew) {
		h.batches <- struct{}{} // Close cancels the open ones
		h.wg.Go(func() {
			defer func() { <-h.batches }()
			h.renewBatch(batch)
		})
	}
}

// automaticLocked reports whether the holder renews the lease.
func (l *Lease) automaticLocked() bool {
	return l.renewal != Manual && (l.fence == nil || l.fence.Reason == lease.ReasonExpiredLocally)
}

// queueRenewal reports whether the caller must renew the lease.
func (l *Lease) queueRenewal() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queued || !l.automaticLocked() {
		return false
	}
	l.queued = true
	return true
}

// startQueued starts the renewals of batch, and drops those that are no longer needed.
func (h *Holder) startQueued(batch []*Lease) []renewal {
	started, now := make([]renewal, 0, len(batch)), h.clock.Monotonic()
	for _, l := range batch {
		l.mu.Lock()
		if l.queued = false; l.automaticLocked() && !l.attached {
			started = append(started, l.startRenewalLocked(now, len(batch)))
		}
		l.mu.Unlock()
	}
	return started
}

// startRenewalLocked numbers a renewal and schedules the next in case this one is slow. The renewal
// names the holder's session unless that has probably expired.
func (l *Lease) startRenewalLocked(now time.Duration, size int) renewal {
	h, r := l.holder, renewal{lease: l, size: size}
	if s := h.session.Load(); s != nil && now < s.end() && l.automaticLocked() {
		if l.session != s {
			l.detachLocked()
		}
		l.session, r.session = s, s.id
	}
	r.number = l.renewals.start()
	h.renewBy(now+h.timing.overlap(size), l)
	return r
}

// setRenewal changes the renewal mode. Automatic renewals start immediately.
func (l *Lease) setRenewal(r Renewal) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.renewal != r {
		l.renewal = r
		l.scheduleLocked()
		l.holder.renewBy(l.holder.clock.Monotonic(), l)
	}
}

// renewBatch renews the queued leases in one request.
func (h *Holder) renewBatch(queued []*Lease) {
	batch := h.startQueued(queued)
	if len(batch) == 0 {
		return
	}
	var failures []error
	for _, err := range h.renew(h.lifetime, batch) {
		if _, lost := asLost(err); err != nil && !lost {
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		h.logFailure(&h.rejections, "renewals failed; retrying", failures[0], "failed", len(failures), "total", len(batch))
	}
}

// logFailure logs the failure of a background request, unless Close has canceled it.
func (h *Holder) logFailure(warnings *warnLimiter, message string, err error, about ...any) {
	if h.lifetime.Err() != nil {
		return
	}
	level := slog.LevelDebug // outages are logged separately
	if !retry.Unserved(err) && warnings.allow(rejectionWarnInterval) {
		level = slog.LevelWarn
	}
	h.log.Log(context.Background(), level, message, append(about, "error", err)...)
}

// renew sends batch in one request, and returns an error or nil for each renewal.
func (h *Holder) renew(ctx context.Context, batch []renewal) []error {
	ctx, cancel := h.withRequestTimeout(ctx)
	defer cancel()
	reqs := make([]lease.RenewRequest, len(batch))
	for i, r := range batch {
		reqs[i] = lease.RenewRequest{Key: r.lease.key, Owner: h.config.Owner, Epoch: r.lease.epoch, TTL: h.timing.ttl, Session: r.session, Clock: h.clock}
	}
	t := h.newAttemptObserver(nil)
	reqs[0].OnAttempt = t.onAttempt
	began := h.clock.Monotonic()
	outcomes := h.sendRenewals(ctx, reqs)
	t.finished(outcomes[0].Err)
	call := callTimes{began, h.clock.Monotonic()}
	h.recorder.observeRenewal(call.returned - began)
	errs := make([]error, len(batch))
	for i, r := range batch {
		errs[i] = r.lease.applyRenewal(r, call, outcomes[i])
	}
	return errs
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

// withRequestTimeout limits ctx to the time in which a successful renewal can extend or resume a
// lease.
func (h *Holder) withRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, h.timing.window())
}

// renewOne renews l. The caller has started the request.
func (h *Holder) renewOne(ctx context.Context, l *Lease) error {
	l.mu.Lock()
	r := l.startRenewalLocked(h.clock.Monotonic(), 1)
	l.mu.Unlock()
	return h.renew(ctx, []renewal{r})[0]
}

// forgetOne raises the forgotten floor of l. The caller has started the request.
func (h *Holder) forgetOne(ctx context.Context, l *Lease) error {
	ctx, cancel := h.withRequestTimeout(ctx)
	defer cancel()
	t := h.newAttemptObserver(nil)
	result, err := h.store.Forget(ctx, lease.ForgetRequest{Key: l.key, Owner: l.Owner(), Epoch: l.epoch})
	t.finished(err)
	l.mu.Lock()
	defer l.mu.Unlock()
	lost, isLost := asLost(err)
	switch {
	case err == nil:
		l.floor = max(l.floor, result.Record.ForgottenAtEpoch)
		l.detachLocked() // as the store has
	case isLost:
		l.lostLocked(lost)
	case errors.Is(err, lease.ErrOutcomeUnknown):
		l.detachLocked()
		h.renewBy(h.clock.Monotonic(), l) // the renewal's result reveals the floor
	}
	return err
}

// releaseOne releases l at the store. The caller has started the request.
func (h *Holder) releaseOne(ctx context.Context, l *Lease) error {
	t := h.newAttemptObserver(nil)
	_, err := h.store.Release(ctx, l.releaseRequest())
	t.finished(err)
	return err
}
