package retry

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

const minSpacing, maxSpacing = time.Millisecond, time.Second

// Pacer spaces the retries of acquires that an overloaded cluster has rejected, so that their rate
// does not grow with the number of keys. Each rejection doubles the spacing, and each admitted retry
// halves it. It is safe for concurrent use.
//
// The acquires of a holder or client share one pacer. With a spacing of 100 ms, they retry ten times a second
// in total, whether there are ten of them or ten thousand.
type Pacer struct {
	// turn holds one token: the time of the latest retry. The caller that retries next takes it while it waits.
	turn chan time.Time

	mu      sync.Mutex
	spacing time.Duration
}

// NewPacer returns a pacer that has seen no rejection.
func NewPacer() *Pacer {
	p := &Pacer{turn: make(chan time.Time, 1)}
	p.turn <- time.Time{}
	return p
}

// Wait returns true when it is time to retry after rejection, or false if ctx ends first. Quotas
// and per-key limits do not indicate overload, so those rejections wait only for the [Requested]
// delay.
func (p *Pacer) Wait(ctx context.Context, rejection error) bool {
	limit, ok := errors.AsType[*lease.ExhaustedError](rejection)
	if ok && (limit.Quota != "" || limit.Key != "") {
		return Sleep(ctx, Requested(rejection))
	}
	p.mu.Lock()
	p.spacing = min(max(2*p.spacing, minSpacing), maxSpacing)
	p.mu.Unlock()

	if !Sleep(ctx, Requested(rejection)) {
		return false
	}
	return p.awaitTurn(ctx)
}

// awaitTurn lets the callers through one at a time, each a spacing after the previous one. It returns false if
// ctx ends first.
func (p *Pacer) awaitTurn(ctx context.Context) bool {
	select {
	case lastRetry := <-p.turn:
		p.mu.Lock()
		next := lastRetry.Add(p.spacing)
		p.mu.Unlock()
		ok := Sleep(ctx, time.Until(next))
		if ok {
			lastRetry = time.Now()
		}
		p.turn <- lastRetry
		return ok
	case <-ctx.Done():
		return false
	}
}

// Admitted records that the cluster has processed a retry: it granted the key, or responded that the key is
// held.
func (p *Pacer) Admitted() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spacing /= 2
}
