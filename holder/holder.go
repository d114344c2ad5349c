package holder

import (
	"context"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

// Holder owns leases on behalf of this process. It acquires them, renews them in the background,
// all together, and stops being their owner in time. Its methods are safe for concurrent
// use. One holder is enough for a process, however many keys it owns.
//
// It has one goroutine, another one if there is a callback, one while log records are queued, and
// one for each request in progress. An idle lease has none.
type Holder struct {
	store  lease.Store
	config Config
	timing timing
	clock  lease.Clock
	log    logqueue.Logger
	fenced fencedLeases
	counts counts
	// untimed says that the store does not report when an answered try was sent. Its waits are
	// short then: the lease counts from the beginning of the call.
	untimed atomic.Bool
	// availability logs whether the store serves the calls of this holder.
	availability retry.Availability
	pacer        *retry.Pacer
	recorder     recorder
	rejections   warnLimiter

	changes        *changes
	wake           chan struct{}   // has a token if the schedule has an earlier check
	bulkRequests   chan struct{}   // has a token for each that is open
	stop           chan struct{}   // closed by Close
	open           context.Context // until Shutdown or Close: for waiting calls and works
	cancelOpen     context.CancelFunc
	lifetime       context.Context // until Close: for renewals
	cancelLifetime context.CancelFunc
	joined         sync.WaitGroup // renewLoop and its requests

	mu       sync.Mutex
	leases   map[*Lease]struct{} // those that have not ended
	schedule schedule
	refusing bool // since Shutdown or Close
	closed   bool
	shutdown *shutdown // nil before Shutdown
	// working are the leases that have a work of Run. returned has a token when a work, or a
	// call to acquire, has returned.
	working  map[*Lease]struct{}
	returned chan struct{}
	// acquiring is the number of calls that may be granted a lease. late are leases that were
	// granted after Shutdown had begun and are not released, and why.
	acquiring int
	late      map[*Lease]error
}

// New returns a holder that owns its leases in store. That is a client of package client, or any
// other store, such as the one of package leasetest in a test. Close the holder at the end. An
// invalid config is an [*lease.InvalidError] for each fault, and the store is not called.
func New(store lease.Store, config Config) (*Holder, error) {
	if err := config.Validate(); err != nil {
		return nil, fmt.Errorf("new holder: %w", err)
	}
	config = config.withDefaults()
	h := &Holder{
		store: store, config: config, timing: timing{ttl: config.TTL, margin: config.Margin},
		clock: config.Clock, log: logqueue.New(config.Logger), changes: startChanges(config.OnChange),
		wake: make(chan struct{}, 1), stop: make(chan struct{}), leases: map[*Lease]struct{}{},
		bulkRequests: make(chan struct{}, maxBulkRequests), pacer: retry.NewPacer(),
		working: map[*Lease]struct{}{}, returned: make(chan struct{}, 1), late: map[*Lease]error{},
	}
	h.availability.Log = h.log
	h.fenced.log = h.log
	h.open, h.cancelOpen = context.WithCancel(context.Background())
	h.lifetime, h.cancelLifetime = context.WithCancel(context.Background())
	h.joined.Go(h.renewLoop)
	return h, nil
}

// Close ends every lease at once, as [Lease.Release] does, but does not release it at the store:
// others wait until it expires. [Holder.Shutdown] releases the leases. After Close only
// [Holder.Run] still does, when its work has returned.
//
// It returns when all goroutines of the holder have ended, and waits neither for the store nor
// for works. The exception is a blocked [Config.Logger], which it waits for only for a second.
// Another call only flushes the log.
func (h *Holder) Close() {
	h.close()
	h.log.Flush()
}

// close is Close without flushing the log.
func (h *Holder) close() {
	h.mu.Lock()
	var held []*Lease
	for l := range h.leases {
		held = append(held, l)
	}
	first := !h.closed
	h.refusing, h.closed = true, true
	h.mu.Unlock()
	ended := 0
	for _, l := range held {
		if l.giveUp(lease.ReasonClosed, lease.CauseClosed) {
			ended++
		}
	}
	if ended > 0 {
		h.log.Warn("closed without releasing leases; they will expire", "leases", ended)
	}
	if first {
		close(h.stop)
		h.cancelOpen()
		h.cancelLifetime()
	}
	h.joined.Wait()
	h.changes.close()
}

// whileOpen returns ctx, which Shutdown and Close end, too.
func (h *Holder) whileOpen(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if h.open.Err() != nil {
		cancel(errClosed)
	}
	unbind := context.AfterFunc(h.open, func() { cancel(errClosed) })
	return ctx, func() {
		unbind()
		cancel(nil)
	}
}

// noteChange records a change of l in the log, the counts and the queue of the callback. The
// caller holds the mutex of l.
func (h *Holder) noteChange(l *Lease) {
	state := l.stateLocked()
	switch state {
	case StateFenced:
		h.counts.fenced.Add(1)
	case StateLost:
		h.counts.lost.Add(1)
	case StateReleasing:
		h.counts.releasing.Add(1)
	case StateReleased:
		h.counts.released.Add(1)
	case StateClosed:
		h.counts.closed.Add(1)
	}
	h.fenced.logChange(l, state)
	h.changes.add(Change{Lease: l, State: state, Fence: l.fence})
}

// spread returns d, changed by up to a tenth, so that holders that started together drift apart.
func spread(d time.Duration) time.Duration { return d - d/10 + mathrand.N(d/10*2+1) }
