package client

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
)

// A hedge is an extra attempt that a call sends to another node while a slow attempt is still open. Hedges get
// around a node that hangs, but they add load if the whole cluster is slow. This file has their two limits:
//
//   - The hedge delay is how long an attempt may take before it is hedged. It follows recent latencies.
//   - The hedge budget is a bucket of tokens. A hedge normally costs one, and is not sent if the bucket is
//     empty.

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

	// As in gRPC's retry throttling, served calls refill the bucket. It also refills with time, or a client
	// whose node hangs would never earn the token that it needs to try another.
	hedgeBurst      = 10  // tokens in a full bucket
	hedgesPerCall   = 0.1 // tokens added for each served attempt
	hedgesPerSecond = 1   // tokens added each second

	// A large batch of renewals is expensive to repeat, so it has a "weight": its size divided by
	// renewalsPerWeight. Its hedges cost that many extra tokens, and its retries back off longer. A full batch
	// of 1,000 has a weight of 8, so one hedge costs 9 of the 10 tokens.
	renewalsPerWeight = 125
)

// WithHedgeDelay sets the minimum time that a call waits for a response before it sends a hedged
// attempt. The delay is capped at a third of the call's remaining time. A longer delay causes fewer
// duplicate requests, but reacts more slowly to an unresponsive node. It does not delay retries of
// failed attempts. Values below the default have no effect. The default is 100 ms, or 500 ms for
// sessions and batches of renewals.
func WithHedgeDelay(d time.Duration) Option { return func(c *conns) { c.configuredHedgeDelay = d } }

// callClass is a kind of call with its own [hedgePolicy]. The classes are separate because their latencies differ, and
// so that one cannot use up the hedges of another.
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

// hedgePolicy has the hedge delay and the hedge budget for one kind of call. The zero value has a full bucket.
// It is safe for concurrent use.
type hedgePolicy struct {
	mu                 sync.Mutex
	measured           bool          // a latency has been observed
	latency, deviation time.Duration // moving averages of the latency and of how much it varies
	spent              float64       // tokens missing from the bucket
	refilled           time.Time     // when tokens were last added for elapsed time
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
	p.spent = max(0, p.spent-hedgesPerCall)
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

// refund puts one token back. A waiting acquire sends overlapping requests, called polls, to stay in the key's queue.
// It may pay for one as a hedge, and gets the token back if the poll turns out to have been needed anyway.
func (p *hedgePolicy) refund() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spent = max(0, p.spent-1)
}
