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

// renewLoop checks each lease when its renewal is due or its deadline has come.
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
		h.renewDue()
		timer.Reset(min(maxSleep, max(0, h.arm()-h.clock.Monotonic())))
	}
}

// renewDue sends the renewals that are due.
func (h *Holder) renewDue() {
	var due []renewal
	for _, l := range h.takeDue(h.clock.Monotonic()) {
		if r, ok := l.prepareRenewal(); ok {
			due = append(due, r)
		}
	}
	for batch := range slices.Chunk(due, lease.MaxBatchRenew) {
		h.joined.Go(func() { h.renewBatch(batch) })
	}
}

// prepareRenewal fences the lease if its deadline has passed, and starts an automatic renewal if
// one is due. That waits for no other request: the store accepts renewals in any order.
func (l *Lease) prepareRenewal() (r renewal, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fence := l.checkLocked()
	if fence != nil && fence.Reason != lease.ReasonExpiredLocally {
		return renewal{}, false
	}
	if l.holder.clock.Monotonic() < l.early {
		l.scheduleLocked()
		return renewal{}, false
	}
	return l.startRenewalLocked(), true
}

// startRenewalLocked numbers a renewal, and schedules the next in case this one is slow.
func (l *Lease) startRenewalLocked() renewal {
	l.started++
	l.setDueLocked(l.holder.clock.Monotonic(), l.holder.timing.overlap())
	l.scheduleLocked()
	return renewal{l, l.started}
}

// setRenewal changes who renews the lease. Automatic renewals begin at once.
func (l *Lease) setRenewal(r Renewal) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.renewal == r {
		return
	}
	l.renewal = r
	l.setDueLocked(l.holder.clock.Monotonic(), 0)
	l.scheduleLocked()
}

// renewal is a started renewal of a lease.
type renewal struct {
	lease  *Lease
	number uint64
}

// renewBatch renews the leases of batch in one request.
func (h *Holder) renewBatch(batch []renewal) {
	var failures []error
	for _, err := range h.renew(h.lifetime, batch) {
		if _, lost := asLost(err); err != nil && !lost {
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 && h.lifetime.Err() == nil {
		level := slog.LevelDebug // outages have lines of their own
		if !retry.Unserved(failures[0]) {
			level = slog.LevelWarn
		}
		h.log.Log(context.Background(), level, "renewals failed, and will be tried again", "failed", len(failures), "of", len(batch), "error", failures[0])
	}
}

// renew sends batch in one request, and returns an error or nil for each renewal.
func (h *Holder) renew(ctx context.Context, batch []renewal) []error {
	ctx, cancel := h.bounded(ctx)
	defer cancel()
	reqs := make([]lease.RenewRequest, len(batch))
	for i, r := range batch {
		reqs[i] = lease.RenewRequest{Key: r.lease.key, Owner: h.config.Owner, Epoch: r.lease.epoch, TTL: h.timing.ttl, Clock: h.clock}
	}
	t := h.newTryObserver(nil)
	reqs[0].OnTry = t.onTry
	began := h.clock.Monotonic()
	outcomes := h.sendRenewals(ctx, reqs)
	t.finished(outcomes[0].Err)
	errs := make([]error, len(batch))
	for i, r := range batch {
		errs[i] = r.lease.applyRenewal(r.number, began, outcomes[i])
	}
	return errs
}

// sendRenewals calls Renew for one request and BatchRenew for several. It returns one outcome
// for each request.
func (h *Holder) sendRenewals(ctx context.Context, reqs []lease.RenewRequest) []lease.Outcome {
	if len(reqs) == 1 {
		answer, err := h.store.Renew(ctx, reqs[0])
		return []lease.Outcome{{Answer: answer, Err: err}}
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

// bounded returns ctx with the timeout of a request for a lease. Until then, the success of a
// renewal extends or resumes the lease.
func (h *Holder) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, h.timing.window())
}

// renewOne renews l. The caller has started the request.
func (h *Holder) renewOne(ctx context.Context, l *Lease) error {
	l.mu.Lock()
	r := l.startRenewalLocked()
	l.mu.Unlock()
	return h.renew(ctx, []renewal{r})[0]
}

// forgetOne raises the forgotten floor of l. The caller has started the request.
func (h *Holder) forgetOne(ctx context.Context, l *Lease) error {
	ctx, cancel := h.bounded(ctx)
	defer cancel()
	t := h.newTryObserver(nil)
	answer, err := h.store.Forget(ctx, lease.ForgetRequest{Key: l.key, Owner: l.Owner(), Epoch: l.epoch})
	t.finished(err)
	l.mu.Lock()
	defer l.mu.Unlock()
	lost, isLost := asLost(err)
	switch {
	case err == nil:
		l.floor = max(l.floor, answer.Record.ForgottenAtEpoch)
		return nil
	case isLost:
		l.lostLocked(lost)
	case errors.Is(err, lease.ErrOutcomeUnknown):
		l.setDueLocked(h.clock.Monotonic(), 0) // the answer to a renewal has the floor
		l.scheduleLocked()
	}
	return err
}

// releaseOne releases l at the store. The caller has started the request.
func (h *Holder) releaseOne(ctx context.Context, l *Lease) error {
	t := h.newTryObserver(nil)
	_, err := h.store.Release(ctx, lease.ReleaseRequest{Key: l.key, Owner: l.Owner(), Epoch: l.epoch})
	t.finished(err)
	return err
}
