package client

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
)

// A hedge is an extra attempt that a call sends to another node while a slow attempt is still open. The hedge delay is
// how long an attempt may take before that. It follows recent latencies.

const (
	// minHedgeDelay and maxHedgeDelay bound the hedge delay. firstHedgeDelay applies before the
	// first response, and leaves time to connect.
	minHedgeDelay   = 100 * time.Millisecond
	firstHedgeDelay = 250 * time.Millisecond
	maxHedgeDelay   = 5 * time.Second
	// batchHedgeDelay is the minimum for batches of renewals, and for sessions. The leader delays a session's
	// renewal by up to 400 ms, to commit many together, so an earlier hedge would be wasted.
	batchHedgeDelay = 500 * time.Millisecond
	// slowHedgeDelay is the minimum for polls and for calls that any node can serve, whose latency
	// is unrelated to that of lease operations.
	slowHedgeDelay = time.Second
)

// WithHedgeDelay sets the minimum time that a call waits for a response before it sends a hedged
// attempt. The delay is capped at a third of the call's remaining time. A longer delay causes fewer
// duplicate requests, but reacts more slowly to an unresponsive node. It does not delay retries of
// failed attempts. Values below the default have no effect. The default is 100 ms, or 500 ms for
// sessions and batches of renewals.
func WithHedgeDelay(d time.Duration) Option { return func(c *conns) { c.configuredHedgeDelay = d } }

// callClass is a kind of call with its own [hedgePolicy], because their latencies differ.
type callClass int

const (
	ordinaryCall callClass = iota
	batchRenewCall
	sessionCall
)

func (c *conns) hedgePolicyFor(class callClass) *hedgePolicy {
	switch class {
	case batchRenewCall:
		return &c.batchHedges
	case sessionCall:
		return &c.sessionHedges
	default:
		return &c.hedges
	}
}

// hedgePolicy has the hedge delay for one kind of call. It is safe for concurrent use.
type hedgePolicy struct {
	mu                 sync.Mutex
	measured           bool          // a latency has been observed
	latency, deviation time.Duration // moving averages of the latency and of how much it varies
}

// observe records the latency of an attempt that was served.
//
// The hedge delay is computed like TCP's retransmission timeout (RFC 6298), from which the factors here and in
// delay come. Each sample moves the deviation a quarter of the way, and the latency an eighth.
func (p *hedgePolicy) observe(latency time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.measured = true
	p.deviation += ((latency - p.latency).Abs() - p.deviation) / 4
	p.latency += (latency - p.latency) / 8
}

// delay returns the hedge delay: the average latency plus four deviations, such as 200 ms for 120 ± 20 ms. It
// is at least floor. But to leave time for other nodes, it is at most a third of the time left in ctx, even if
// that is below floor.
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
