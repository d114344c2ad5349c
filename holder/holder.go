package holder

import (
	"context"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Holder acquires leases for this process, renews them in the background, and fences them at their
// deadlines. One holder is enough for any number of keys: the first automatic renewal attaches a lease
// to the holder's [lease.Session], and one request then renews them all. It is safe for concurrent use.
//
// A holder uses one goroutine, plus one for [Config.OnChange], one while log records are queued,
// and one per request in flight. An idle lease needs none.
type Holder struct {
	store  lease.Store
	config Config
	clock  lease.Clock
	log    logqueue.Logger
	calls  callCounts
	// untimed is set if the store does not report SentAt. Leases then count from the start of the
	// call, so waits must be short.
	untimed atomic.Bool
	// availability logs whether the store serves the calls of this holder.
	availability   retry.Availability
	pacer          *retry.Pacer
	rejections     warnLimiter // for rejected renewals
	openRejections warnLimiter // for rejected attempts to open a session
	selfWaits      warnLimiter // for waits for a key of the same owner
	waiting        waitQueues

	// sessionDeadline is the published [core.Core.SessionDeadline]; see [Lease.deadline].
	sessionDeadline atomic.Int64

	changes        *changeQueue
	wake           chan struct{}   // signaled when the core has work before armed
	open           context.Context // until Shutdown or Close: for acquires and work functions
	cancelOpen     context.CancelFunc
	lifetime       context.Context // until Close: for renewals
	cancelLifetime context.CancelFunc
	cleaning       context.Context // until the end of Close: for cleanups; canceled under mu
	cancelCleaning context.CancelFunc
	wg             sync.WaitGroup // renewLoop, its requests, and cleanups

	// mu guards the fields below, and the mutable fields of all leases. Use [Holder.step] to change the core.
	mu        sync.Mutex
	core      *core.Core
	armed     time.Duration // when renewLoop next wakes
	changeLog changeLog
	recorder  recorder
	closed    bool
	shutdown  *shutdown // nil before Shutdown
	// working holds the leases whose work function is running. returned is closed and replaced when
	// a work function, an acquire or a cleanup returns.
	working  map[*Lease]struct{}
	returned chan struct{}
	// acquiring counts the acquires in flight. late holds the unreleased leases granted after
	// Shutdown began, with the reason.
	acquiring int
	late      map[*Lease]error
	// cleanups has the cleanups in progress, by key. unresolved counts
	// the acquires that cleanups have failed to resolve since Shutdown began.
	cleanups   map[string]*cleanup
	unresolved int
	// unreleased has the leases whose release has failed in an outage. It is nil unless releaseLoop runs, or has run
	// until Shutdown.
	unreleased map[*Lease]struct{}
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
		store:    store,
		config:   config,
		clock:    config.Clock,
		log:      logqueue.New(config.Logger),
		changes:  startChangeQueue(config.OnChange),
		wake:     make(chan struct{}, 1),
		pacer:    retry.NewPacer(),
		working:  map[*Lease]struct{}{},
		returned: make(chan struct{}),
		late:     map[*Lease]error{},
		cleanups: map[string]*cleanup{},
	}
	h.core = core.New(core.Config{
		Owner:  config.Owner,
		Timing: config.timing(),
		Manual: config.Renewal == Manual,
		Seed:   mathrand.Uint64(),
		Emit:   h.publishLocked,
	})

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
	h.step(func(c *core.Core) {
		h.closed = true
		if n := c.Active(); n > 0 {
			h.log.Warn("closed without releasing leases; they will expire", "leases", n)
		}
		c.Close()
		clear(h.unreleased)
	})

	h.cancelOpen()
	h.cancelLifetime()
	h.finishCleanups(ctx)
	h.wg.Wait()

	cancelWarning := h.warnIfBlocked("still waiting for OnChange to return; it must not close the holder")
	defer cancelWarning()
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

// step advances the core to the present, calls input with h.mu held, and publishes the result. input
// must not block.
func (h *Holder) step(input func(*core.Core)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changeLog.budget = maxBurstRecords
	h.core.Advance(h.clock.Monotonic())
	input(h.core)
	h.sessionDeadline.Store(int64(h.core.SessionDeadline()))
	if h.core.Next() < h.armed {
		wakeup.Signal(h.wake)
	}
}

// publishLocked passes an update to the lease, the log, the metrics and the callback.
func (h *Holder) publishLocked(u core.Update) {
	l := leaseOf(u.Lease)
	l.publishLocked(u.View)

	from := stateOf(u.From)
	change := Change{Lease: l, State: stateOf(u.View.Phase), Fence: u.View.Fence}
	if from != change.State {
		h.recorder.observeChange(from, change)
		h.changeLog.closing = h.core.Draining()
		h.changeLog.logChange(from, change)
		h.changes.add(change)
	}
}
