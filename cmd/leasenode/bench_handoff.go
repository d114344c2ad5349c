package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// handoffs passes one key among waiting owners. Latency is measured from sending a release to
// receiving the next grant. It fails if there is no grant within the plan's timeout.
func (b *bench) handoffs(ctx context.Context) *measurement {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if b.plan.duration > 0 {
		defer time.AfterFunc(b.plan.duration, func() { cancel(errMeasured) }).Stop()
	}
	noGrant := &timeoutError{b.plan.timeout}
	h := &handoff{
		bench: b, key: b.prefix + "handoff", began: time.Now(), done: func() { cancel(errMeasured) },
		idle: time.AfterFunc(b.plan.timeout, func() { cancel(noGrant) }),
	}
	defer h.idle.Stop()
	parts := make([]*measurement, b.plan.waiters)
	owners := load{clients: b.plan.waiters, count: b.plan.waiters, request: func(_ context.Context, i int) error {
		parts[i] = h.acquireAndRelease(ctx, i)
		return nil
	}}
	owners.run(context.WithoutCancel(ctx))
	whole := newMeasurement()
	whole.elapsed = time.Since(h.began)
	for _, part := range parts {
		whole.merge(part)
	}
	cause := context.Cause(ctx)
	switch never := errors.Is(cause, errMeasured) && h.granted.Load() == 0; {
	case cause != error(noGrant) && !never:
		whole.unavailable = nil
	case whole.unavailable == nil:
		whole.unavailable = fmt.Errorf("%q was not granted to anyone: %w: %w", h.key, lease.ErrUnavailable, cause)
	}
	return whole
}

// errMeasured ends handoffs after the plan's duration or count.
var errMeasured = errors.New("measurement finished")

// handoff is one key that passes from owner to owner.
type handoff struct {
	bench    *bench
	key      string
	began    time.Time
	released atomic.Int64 // time of the latest release, since began; 0 before the first
	granted  atomic.Int64
	done     func()      // called after the plan's count of grants
	idle     *time.Timer // fires after the plan's timeout without a grant
}

// acquireAndRelease acquires and releases the key until ctx is done.
func (h *handoff) acquireAndRelease(ctx context.Context, i int) *measurement {
	part, plan := newMeasurement(), h.bench.plan
	for ctx.Err() == nil {
		wait := min(lease.MaxWait, max(plan.duration, plan.timeout))
		req := lease.AcquireRequest{Key: h.key, Owner: fmt.Sprintf("%s-%d", benchOwner, i), TTL: plan.ttl, RequestID: rand.Text(), Wait: wait}
		result, err := h.bench.cluster.Acquire(ctx, req)
		if ctx.Err() != nil {
			if err = asUnknownOutcome(err); isUnavailable(err) {
				part.unavailable = err
			}
			return part
		}
		if since := h.released.Load(); err != nil {
			part.add(0, asUnknownOutcome(err))
			continue
		} else if since > 0 {
			part.add(max(0, time.Since(h.began)-time.Duration(since)), nil)
		}
		h.idle.Reset(plan.timeout)
		if n := h.granted.Add(1); plan.count > 0 && n >= int64(plan.count) {
			h.done()
			return part
		}
		h.released.Store(int64(time.Since(h.began)) + 1)
		if err := h.bench.use(context.WithoutCancel(ctx), "release", lease.Record{Key: h.key, Owner: req.Owner, Epoch: result.Record.Epoch}); err != nil {
			part.add(0, err)
		}
	}
	return part
}
