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

// A holder has two layers. The "core", in package core, is a state machine without I/O that decides when each
// lease is renewed and fenced. This package runs it: it sends the requests that the core asks for, and passes
// every event to it through [Holder.step].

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
	// storeOmitsSentAt is set once the store has granted a waiting acquire without saying when the request was
	// sent; see [Holder.maxWait].
	storeOmitsSentAt atomic.Bool
	// availability logs whether the store serves the calls of this holder.
	availability     retry.Availability
	pacer            *retry.Pacer // spaces the retries of acquires while the store is overloaded
	renewalWarnings  warnLimiter  // for rejected renewals
	sessionWarnings  warnLimiter  // for rejected attempts to open a session
	selfWaitWarnings warnLimiter  // for waits for a key of the same owner
	waiting          waitQueues   // the callers that wait for each key

	// sessionDeadline is a copy of [core.Core.SessionDeadline], which leases read without a lock.
	sessionDeadline atomic.Int64

	changes *changeQueue  // for Config.OnChange
	wake    chan struct{} // wakes renewLoop when the core has work before wakeAt

	// A holder stops in three stages, each of which cancels one context. A "work function" is one that Run is
	// running. A "cleanup" is a background task that frees a key after its caller has given up; see abandon.go.
	openCtx        context.Context // until Shutdown or Close: for acquires and work functions
	cancelOpen     context.CancelFunc
	lifetime       context.Context // until Close: for renewals
	cancelLifetime context.CancelFunc
	cleanupCtx     context.Context // until the end of Close: for cleanups; canceled under mu
	cancelCleanups context.CancelFunc
	wg             sync.WaitGroup // renewLoop, its requests, and cleanups

	// mu guards the fields below, and the mutable fields of all leases. Use [Holder.step] to change the core.
	mu        sync.Mutex
	core      *core.Core
	wakeAt    time.Duration // when renewLoop next wakes
	changeLog changeLog
	recorder  recorder // for Stats and Metrics
	closed    bool
	shutdown  *shutdown // nil before Shutdown

	// Shutdown waits for the activities in these three fields.
	working   map[*Lease]struct{} // the leases whose work function is running
	acquiring int                 // the number of acquires in flight
	cleanups  map[string]*cleanup // the cleanups in progress, by key
	// activityReturned wakes Shutdown and Close. It is closed and replaced when one of those activities returns.
	activityReturned chan struct{}

	// lateGrants has the leases that were granted during Shutdown, and why each is not released yet.
	lateGrants map[*Lease]error
	// unresolved counts the acquires for which a cleanup during Shutdown could not learn whether they were granted.
	unresolved int
	// unreleased has the leases whose release has failed in an outage, for releaseLoop to retry. If it is nil,
	// that loop is not running.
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
		store:            store,
		config:           config,
		clock:            config.Clock,
		log:              logqueue.New(config.Logger),
		changes:          startChangeQueue(config.OnChange),
		wake:             make(chan struct{}, 1),
		pacer:            retry.NewPacer(),
		working:          map[*Lease]struct{}{},
		activityReturned: make(chan struct{}),
		lateGrants:       map[*Lease]error{},
		cleanups:         map[string]*cleanup{},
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
	h.openCtx, h.cancelOpen = context.WithCancel(context.Background())
	h.lifetime, h.cancelLifetime = context.WithCancel(context.Background())
	h.cleanupCtx, h.cancelCleanups = context.WithCancel(context.Background())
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
	if h.openCtx.Err() != nil {
		cancel(errClosed)
	}
	unbind := context.AfterFunc(h.openCtx, func() { cancel(errClosed) })
	return ctx, func() {
		unbind()
		cancel(nil)
	}
}

// step is the only way to change the core. With h.mu held, it tells the core the time, which fences overdue
// leases, and calls input. It then publishes the session's deadline, and wakes renewLoop if input has made
// something due sooner. input must not block.
func (h *Holder) step(input func(*core.Core)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changeLog.budget = maxBurstRecords // limits what this step can log
	h.core.Advance(h.clock.Monotonic())
	input(h.core)
	h.sessionDeadline.Store(int64(h.core.SessionDeadline()))
	if h.core.Next() < h.wakeAt {
		wakeup.Signal(h.wake)
	}
}

// publishLocked is called by the core, during a step, whenever a lease changes. It updates the [Lease], and
// reports a new state to the metrics, the log and the OnChange callback.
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
