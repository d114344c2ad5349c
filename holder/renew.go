package holder

import (
	"cmp"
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
		if bound, ok := l.prepareRenewal(); ok {
			due = append(due, renewal{l, bound})
		}
	}
	for _, batch := range inBatches(due) {
		h.joined.Go(func() { h.renewBatch(batch) })
	}
}

// prepareRenewal fences the lease if its deadline has passed. If an automatic renewal is due, it
// starts that request, and returns true with the timeout of the try. While another request is in
// progress, the renewal waits: the end of that request schedules it.
func (l *Lease) prepareRenewal() (bound time.Duration, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fence := l.checkLocked()
	if fence != nil && fence.Reason != lease.ReasonExpiredLocally {
		return 0, false
	}
	now := l.holder.clock.Monotonic()
	due = now >= l.early && l.requests.tryStartLocked()
	l.scheduleLocked()
	return l.boundLocked(now), due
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

// boundLocked returns the timeout of one try for this lease.
func (l *Lease) boundLocked(now time.Duration) time.Duration {
	t := l.holder.timing
	return t.try(t.left(l.end, now))
}

// renewal is a started renewal of a lease, with the timeout of its try.
type renewal struct {
	lease *Lease
	bound time.Duration
}

// inBatches divides renewals into requests. A request has at most [lease.MaxBatchRenew] of them,
// and no timeout is more than twice the shortest one: a lease that is about to end must not cut
// the others short.
func inBatches(due []renewal) [][]renewal {
	slices.SortFunc(due, func(a, b renewal) int { return cmp.Compare(a.bound, b.bound) })
	var batches [][]renewal
	for len(due) > 0 {
		n := 1
		for n < len(due) && n < lease.MaxBatchRenew && due[n].bound <= 2*due[0].bound {
			n++
		}
		batches = append(batches, due[:n])
		due = due[n:]
	}
	return batches
}

// renewBatch renews the leases of batch in one request.
func (h *Holder) renewBatch(batch []renewal) {
	ctx, cancel := context.WithTimeout(h.lifetime, batch[0].bound)
	defer cancel()
	leases := make([]*Lease, len(batch))
	for i, r := range batch {
		leases[i] = r.lease
	}
	var failures []error
	for i, err := range h.renew(ctx, leases, batch[0].bound) {
		if _, lost := asLost(err); err != nil && !lost {
			failures = append(failures, err)
		}
		leases[i].finishRequest()
	}
	if len(failures) > 0 && h.lifetime.Err() == nil {
		level := slog.LevelDebug // outages have lines of their own
		if !retry.Unserved(failures[0]) {
			level = slog.LevelWarn
		}
		h.log.Log(context.Background(), level, "renewals failed, and will be tried again", "failed", len(failures), "of", len(batch), "error", failures[0])
	}
}

// renew renews leases in one request, and returns an error or nil for each. The caller has
// started their requests. tryTimeout is [lease.RenewRequest.TryTimeout].
func (h *Holder) renew(ctx context.Context, leases []*Lease, tryTimeout time.Duration) []error {
	reqs := make([]lease.RenewRequest, len(leases))
	for i, l := range leases {
		reqs[i] = lease.RenewRequest{Key: l.key, Owner: l.Owner(), Epoch: l.epoch, TTL: h.timing.ttl, Clock: h.clock, TryTimeout: tryTimeout}
	}
	t := h.newTryObserver(nil)
	reqs[0].OnTry = t.onTry
	began := h.clock.Monotonic()
	outcomes := h.sendRenewals(ctx, reqs)
	t.finished(outcomes[0].Err)
	errs := make([]error, len(leases))
	for i, l := range leases {
		errs[i] = l.applyRenewal(began, outcomes[i])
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

// bounded returns ctx with the timeout of one try for l.
func (h *Holder) bounded(ctx context.Context, l *Lease) (context.Context, context.CancelFunc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return context.WithTimeout(ctx, l.boundLocked(h.clock.Monotonic()))
}

// renewOne renews l. The caller has started the request.
func (h *Holder) renewOne(ctx context.Context, l *Lease) error {
	ctx, cancel := h.bounded(ctx, l)
	defer cancel()
	return h.renew(ctx, []*Lease{l}, 0)[0] // the holder does not repeat it, so the store may
}

// forgetOne raises the forgotten floor of l. The caller has started the request.
func (h *Holder) forgetOne(ctx context.Context, l *Lease) error {
	ctx, cancel := h.bounded(ctx, l)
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
