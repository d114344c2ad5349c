package holder

import (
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
	availability retry.Availability
	warnings     warnings
	waiting      waitQueues // the callers that wait for each key

	// sessionDeadline is a copy of [core.Core.SessionDeadline], which leases read without a lock.
	sessionDeadline atomic.Int64

	changes *changeQueue  // for Config.OnChange
	wake    chan struct{} // wakes renewLoop when the core has work before wakeAt

	lifecycle

	// mu guards the fields below, and the mutable fields of all leases. Use [Holder.step] to change the core.
	mu        sync.Mutex
	core      *core.Core
	wakeAt    time.Duration // when renewLoop next wakes
	changeLog changeLog
	recorder  recorder // for Stats and Metrics

	activities     activities // what Shutdown waits for
	leftovers      leftovers  // what Shutdown reports
	releaseRetries releaseRetries
	shutdown       *shutdown // nil before Shutdown
	closed         bool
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
		store:      store,
		config:     config,
		clock:      config.Clock,
		log:        logqueue.New(config.Logger),
		changes:    startChangeQueue(config.OnChange),
		wake:       make(chan struct{}, 1),
		activities: newActivities(),
		leftovers:  leftovers{lateGrants: map[*Lease]error{}},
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
	h.lifecycle.begin()
	h.wg.Go(h.renewLoop)
	return h, nil
}

// Owner returns the owner name of this holder's leases; see [Config.Owner].
func (h *Holder) Owner() string { return h.config.Owner }

// step is the only way to change the core. With h.mu held, it tells the core the time, which fences overdue
// leases, and calls input. It then publishes the session's deadline, and wakes renewLoop if input has made
// something due sooner. input must not block.
func (h *Holder) step(input func(*core.Core)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changeLog.beginBurst()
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
		if h.core.Draining() {
			h.changeLog.noteClosing()
		}
		h.changeLog.logChange(from, change)
		h.changes.add(change)
	}
}
