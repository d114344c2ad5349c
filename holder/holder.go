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

// Holder acquires leases for this process, renews them in the background, and fences them at their
// deadlines. One holder is enough for any number of keys: the first automatic renewal attaches a lease
// to the holder's [lease.Session], and one request then renews them all. It is safe for concurrent use.
//
// A holder uses one goroutine, plus one for [Config.OnChange], one while log records are queued,
// and one per request in flight. An idle lease needs none.
type Holder struct {
	store     lease.Store
	config    Config
	timing    timing
	clock     lease.Clock
	log       logqueue.Logger
	changeLog changeLog
	counts    counts
	// untimed is set if the store does not report SentAt. Leases then count from the start of the
	// call, so waits must be short.
	untimed atomic.Bool
	// availability logs whether the store serves the calls of this holder.
	availability retry.Availability
	pacer        *retry.Pacer
	recorder     recorder
	rejections   warnLimiter
	waiting      waitQueues

	session        atomic.Pointer[session] // nil if there is none
	opening        sync.Mutex              // held while a session is being opened
	openRejections warnLimiter

	changes        *changeQueue
	wake           chan struct{}   // signaled when the next scheduled event moves earlier
	batches        chan struct{}   // semaphore for open renewals of standalone leases
	stop           chan struct{}   // closed by Close
	open           context.Context // until Shutdown or Close: for acquires and work functions
	cancelOpen     context.CancelFunc
	lifetime       context.Context // until Close: for renewals
	cancelLifetime context.CancelFunc
	cleaning       context.Context // until the end of Close: for cleanups; canceled under mu
	cancelCleaning context.CancelFunc
	wg             sync.WaitGroup // renewLoop, its requests, and cleanups

	mu         sync.Mutex
	leases     leaseSet // those that have not ended locally
	unreleased unreleased
	schedule   schedule
	closing    bool // since Shutdown or Close
	closed     bool
	shutdown   *shutdown // nil before Shutdown
	// working holds the leases whose work function is running. returned is closed and replaced when
	// a work function, an acquire or a cleanup returns.
	working  map[*Lease]struct{}
	returned chan struct{}
	// acquiring counts the acquires in flight. late holds the unreleased leases granted after
	// Shutdown began, with the reason.
	acquiring int
	late      map[*Lease]error
	// cleanups has the latest cleanup of each key, which outlasts the earlier ones. unresolved counts
	// the acquires that cleanups have failed to resolve since Shutdown began.
	cleanups   map[string]*cleanup
	unresolved int
}

// New returns a holder that acquires leases from store, usually a client.Client. It does not
// contact the store. The error is that of [Config.Validate]. Call [Holder.Shutdown] or
// [Holder.Close] when you are done.
func New(store lease.Store, config Config) (*Holder, error) {
	if err := config.Validate(); err != nil {
		return nil, fmt.Errorf("new holder: %w", err)
	}
	config = config.withDefaults()
	h := &Holder{
		store: store, config: config, timing: timing{ttl: config.TTL, margin: config.Margin},
		clock: config.Clock, log: logqueue.New(config.Logger), changes: startChangeQueue(config.OnChange),
		wake: make(chan struct{}, 1), stop: make(chan struct{}), leases: leaseSet{byKey: map[string]*Lease{}},
		batches: make(chan struct{}, maxBatches), pacer: retry.NewPacer(),
		working: map[*Lease]struct{}{}, returned: make(chan struct{}), late: map[*Lease]error{},
		cleanups: map[string]*cleanup{}, unreleased: unreleased{expiry: map[*Lease]time.Duration{}},
	}
	h.availability.Log = h.log
	h.changeLog.log = h.log
	h.open, h.cancelOpen = context.WithCancel(context.Background())
	h.lifetime, h.cancelLifetime = context.WithCancel(context.Background())
	h.cleaning, h.cancelCleaning = context.WithCancel(context.Background())
	h.wg.Go(h.renewLoop)
	return h, nil
}

// Owner returns the owner name of this holder's leases; see [Config.Owner].
func (h *Holder) Owner() string { return h.config.Owner }

// Close immediately ends all leases locally without releasing them, so other processes must wait
// for them to expire. Prefer [Holder.Shutdown], which releases them. A [Holder.Run] in progress
// still releases its lease when its work returns.
//
// Close returns once the holder's goroutines have exited. It does not wait for work functions. It
// waits at most a second to free the keys of canceled acquires and releases, and another for a
// blocked [Config.Logger]. Further calls only flush the log.
func (h *Holder) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupGrace)
	defer cancel()
	h.close(ctx)
	h.log.Flush()
}

// close is Close without flushing the log. It waits for cleanups until ctx ends.
func (h *Holder) close(ctx context.Context) {
	h.mu.Lock()
	held := h.leases.all()
	first := !h.closed
	h.closing, h.closed = true, true
	clear(h.unreleased.expiry)
	h.mu.Unlock()
	ended := 0
	for _, l := range held {
		if l.endQuietly(lease.ReasonClosed, lease.CauseClosed) {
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
	h.finishCleanups(ctx)
	h.wg.Wait()
	h.changes.close()
}

// whileOpen returns a child of ctx that Shutdown and Close cancel.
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
	h.changeLog.logChange(l, state)
	h.changes.add(Change{Lease: l, State: state, Fence: l.fence})
}

// spread adds up to 10% of jitter to d in either direction, so that holders that started together
// drift apart.
func spread(d time.Duration) time.Duration { return d - d/10 + mathrand.N(d/10*2+1) }
