package client

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
)

const (
	// minHedgeDelay and maxHedgeDelay bound the hedge delay. firstHedgeDelay applies before the
	// first response, and leaves time to connect.
	minHedgeDelay   = 100 * time.Millisecond
	firstHedgeDelay = 250 * time.Millisecond
	maxHedgeDelay   = 5 * time.Second
	// batchHedgeDelay is the minimum for batches of renewals, and for sessions, whose renewals the
	// leader collects for up to 400 ms.
	batchHedgeDelay = 500 * time.Millisecond
	// slowHedgeDelay is the minimum for polls and for calls that any node can serve, whose latency
	// is unrelated to that of lease operations.
	slowHedgeDelay = time.Second

	// The hedge budget is a token bucket, as in gRPC's proposal A6. It also refills with time,
	// because a client whose node is dead has no successes.
	hedgeBurst      = 10
	hedgesPerCall   = 0.1
	hedgesPerSecond = 1

	// renewalsPerWeight gives a full batch a weight of 8: one hedge takes most of the budget, and its
	// backoff starts at 92 ms.
	renewalsPerWeight = 125
)

// WithHedgeDelay sets the minimum time that a call waits for a response before it sends a hedged
// attempt. The delay is capped at a third of the call's remaining time. A longer delay causes fewer
// duplicate requests, but reacts more slowly to an unresponsive node. It does not delay retries of
// failed attempts. Values below the default have no effect. It is 100 ms, or 500 ms for sessions and
// batches of renewals.
func WithHedgeDelay(d time.Duration) Option { return func(c *conns) { c.hedgeDelay = d } }

// hedgePolicy decides when a client sends a further attempt while one is open. It is safe for
// concurrent use.
type hedgePolicy struct {
	mu                 sync.Mutex
	measured           bool
	latency, deviation time.Duration // smoothed as in RFC 6298
	spent              float64       // tokens missing from the bucket
	refilled           time.Time
}

// observe records the latency of an attempt that was served.
func (p *hedgePolicy) observe(latency time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.measured = true
	p.deviation += ((latency - p.latency).Abs() - p.deviation) / 4
	p.latency += (latency - p.latency) / 8
	p.spent = max(0, p.spent-hedgesPerCall)
}

// delay returns after how long an attempt is overdue. It is at least floor, unless that would leave
// too little of ctx for further attempts.
func (p *hedgePolicy) delay(ctx context.Context, floor time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	delay := firstHedgeDelay
	if p.measured {
		delay = min(p.latency+4*p.deviation, maxHedgeDelay)
	}
	ceiling := max(retry.MinAttempt, retry.TimeLeft(ctx)/3)
	return min(max(delay, floor), ceiling)
}

// spend takes tokens for a hedge, and reports whether there were enough.
func (p *hedgePolicy) spend(tokens float64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.spent = max(0, p.spent-now.Sub(p.refilled).Seconds()*hedgesPerSecond)
	p.refilled = now
	if p.spent+tokens > hedgeBurst {
		return false
	}
	p.spent += tokens
	return true
}

// refund returns the token of an attempt that turned out not to be a duplicate.
func (p *hedgePolicy) refund() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spent = max(0, p.spent-1)
}
