package ondemand

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// activation is one epoch of a key on this replica, from before its acquire until after its release. It is the shell
// around a [keystate.Key]: every event goes through stepLocked, and run does what takes time.
type activation[T any] struct {
	replica *Replica[T]
	key     string
	lease   *holder.Lease // set before the start hook
	state   T
	// wastedStart is how long a failed start has taken, unless a fence has interrupted it.
	wastedStart time.Duration

	untilStop    context.Context // ends when the key begins to stop
	markStopping context.CancelFunc
	unused       chan struct{} // signaled when the key has no callers
	stopped      chan struct{} // closed in the state Stopped

	// The replica's mutex guards the rest.
	life keystate.Key
	// serving is the context of the callers and the work hook. It is a child of the lease's context, and is replaced
	// when the lease resumes. It is nil until the key has started.
	serving   context.Context
	cut       context.CancelCauseFunc // cancels serving
	reason    Reason                  // why the key has to move or stop, if it was told to
	timer     *time.Timer             // for the next step of a move, or nil
	restUntil time.Duration           // balancing skips the key until then, because a peer has declined it
	// offered means that the key has been offered for its current move.
	offered bool
	// claimed means that a peer has claimed the key for its current move.
	claimed    bool
	invitation invitation
	pinned     bool // a [Guest] has moved the key here, so balancing leaves it
	idle       idleState
	ranOnPeer  bool          // the key has moved here, so if it fails now, this replica is probably at fault
	trial      time.Duration // how long its work must run to count as a success
	workErr    error         // set if the work hook has ended the activation
}

// Check returns nil if the caller of a local route may act and respond for its key. It reads the lease's clock, as
// [holder.Lease.Check] does, so call it after anything that can block. Otherwise it returns a [*lease.FencedError],
// [ErrStopping] or the cause of [Config.Lifetime], and never returns nil again. It also fails after [Route.Done], and
// for a remote route. It is safe for concurrent use.
func (r *Route[T]) Check() error {
	a := r.local
	if a == nil {
		return errRouteNotOpen
	}
	if err := a.lease.Check(); err != nil {
		return err
	}
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.stepLocked(noEvent)
	if r.use == nil || !a.life.MayRespond(r.use) {
		return cmp.Or(context.Cause(r.Context), errRouteNotOpen)
	}
	return nil
}

func noEvent(*keystate.Key) {}

// stepLocked is the only way to change the key's state. It applies event, a fence, the end of [Config.Lifetime] and
// the time, and acts on the result.
func (a *activation[T]) stepLocked(event func(*keystate.Key)) {
	r := a.replica
	from := a.life.State()
	if from == keystate.Stopped {
		return
	}
	event(&a.life)
	if r.config.Lifetime.Err() != nil {
		a.life.Abandon()
	}
	if a.serving != nil && a.serving.Err() != nil {
		a.life.Fence()
	}
	a.advanceMoveLocked()

	to := a.life.State()
	r.keys.update(a, from)
	if from.Running() && !to.Running() {
		a.noteStoppingLocked()
	}
	if a.serving != nil && !to.Responds() {
		a.cut(a.cutCauseLocked())
		if !a.life.InUse() {
			wakeup.Signal(a.unused)
		}
	}
}

func (a *activation[T]) cutCauseLocked() error {
	cause := ErrStopping
	if a.reason == ReasonRequested {
		cause = ErrRequested
	}
	return cmp.Or(context.Cause(a.replica.config.Lifetime), cause)
}

// step is stepLocked for a caller without the mutex. It returns the new state.
func (a *activation[T]) step(event func(*keystate.Key)) keystate.State {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.stepLocked(event)
	return a.life.State()
}

// advanceMoveLocked takes the steps of a move that are due, and sets a timer for the next.
func (a *activation[T]) advanceMoveLocked() {
	if a.timer != nil {
		a.timer.Stop()
	}
	if !a.life.Moving() {
		return
	}
	now := a.replica.clock.Monotonic()
	next := a.life.Advance(now)
	if next != keystate.Never {
		a.timer = time.AfterFunc(next-now, func() { a.step(noEvent) })
	}
}

func (a *activation[T]) noteStoppingLocked() {
	r := a.replica
	planned := a.life.State() == keystate.Stopping && a.serving.Err() == nil && a.reason != ReasonRejected
	if n := a.life.Requests(); n > 0 && planned {
		r.log.Warn("cutting requests that did not finish before their key had to move",
			"key", a.key, "requests", n, "reason", a.reason)
	}
	r.moves[cmp.Or(a.reason, ReasonLost)]++
	r.placer.offers.withdraw(a)
	a.markStopping()
}

// start runs the start hook for the lease that was just acquired, and releases the lease if that fails. The caller must
// then call beginServingLocked, or finishLocked after an error.
func (a *activation[T]) start(l *holder.Lease) error {
	r := a.replica
	a.lease = l
	ctx, cancel := context.WithCancelCause(l.Context())
	defer cancel(nil)
	unbind := context.AfterFunc(r.untilShutdown, func() { cancel(ErrClosed) })
	defer unbind()
	began := r.clock.Monotonic()
	err := a.callWithTimeout(ctx, "start", r.config.Start)
	a.idle.startTook = r.clock.Monotonic() - began
	if err != nil {
		if l.Held() {
			a.wastedStart = a.idle.startTook
		}
		a.inviteSuccessor(err)
		a.release()
		a.recordStartFailure(err)
	}
	return err
}

// beginServingLocked serves a key that has started, and returns a route for each of the callers that are waiting.
func (a *activation[T]) beginServingLocked(callers int) (routes []*Route[T]) {
	r := a.replica
	a.serveLocked()
	if r.config.Work == nil { // otherwise, the work has to run for workTrial first
		a.recordSuccessLocked()
	}
	r.cache.forget(a.key)
	for range callers {
		routes = append(routes, a.enterLocked())
	}
	if r.draining() {
		a.moveLocked(ReasonDrain, r.drain.moveFor(a, r.clock.Monotonic()))
	}
	r.wg.Go(a.run)
	return routes
}

func (a *activation[T]) serveLocked() {
	r := a.replica
	a.trial = r.placer.hookFailures.beginTrial(r.listed.has(a.key), r.clock.Monotonic())
	a.serving, a.cut = context.WithCancelCause(a.lease.Context())
	a.stepLocked((*keystate.Key).Serve)
}

// admitLocked adds a caller to key, if the key admits callers on this replica, and otherwise returns nil. The caller
// must pass the route to [confirm].
func (r *Replica[T]) admitLocked(key string) *Route[T] {
	a := r.keys.byKey[key]
	if a == nil || !a.life.State().Admits() || r.drain.holdingBack {
		return nil
	}
	return a.enterLocked()
}

func (a *activation[T]) enterLocked() *Route[T] {
	route := &Route[T]{Lease: a.lease, State: &a.state, Context: a.serving, local: a}
	a.stepLocked(func(k *keystate.Key) { route.use = k.Begin(a.replica.clock.Monotonic()) })
	return route
}

// confirm returns a new route if it passes its check. Otherwise it ends the route, and returns errPending.
func confirm[T any](route *Route[T]) (*Route[T], error) {
	if err := route.Check(); err != nil {
		route.Done()
		return nil, fmt.Errorf("%w: %v", errPending, err)
	}
	return route, nil
}

// movableLocked reports whether the key can be offered to a peer.
func (a *activation[T]) movableLocked() bool { return a.life.State() == keystate.Serving }

// moveLocked stops a running key when its callers and m allow.
func (a *activation[T]) moveLocked(reason Reason, m keystate.Move) {
	if a.life.State().Running() {
		a.reason = reason
		a.stepLocked(func(k *keystate.Key) { k.Move(m) })
	}
}

// stayLocked cancels any move, because a peer has declined the key.
func (a *activation[T]) stayLocked() {
	a.reason = ""
	a.offered, a.claimed = false, false
	a.restUntil = a.replica.clock.Monotonic() + restTime
	a.stepLocked((*keystate.Key).Stay)
}

// stopLocked stops the key without waiting for its callers.
func (a *activation[T]) stopLocked(reason Reason) {
	a.reason = reason
	a.stepLocked((*keystate.Key).Stop)
}

// run takes a key that has started through the rest of its life.
func (a *activation[T]) run() {
	r := a.replica
	for state := a.step(noEvent); state.Running(); state = a.step(noEvent) {
		if state == keystate.Fenced {
			a.awaitResumption()
		} else {
			a.serve()
		}
	}

	a.awaitCallers()
	_ = a.callWithTimeout(a.lease.Context(), "stop", r.config.Stop) // logs its error
	interrupted := a.wasInterrupted()
	if interrupted { // keep the lease through the outage, so that no peer takes the key
		_ = a.lease.AwaitHeld(r.untilDrain)
	} else {
		a.inviteSuccessor(nil)
	}
	a.release()

	r.mu.Lock()
	defer r.mu.Unlock()
	a.finishLocked()
	if a.workErr != nil { // callers must not restart a failing key immediately
		r.cache.putEntry(a.key, r.errorEntry(a.workErr, failureInterval))
	}
	if interrupted && !r.draining() && r.mode != ModeEvacuating {
		next := r.reserveLocked(a.key)
		if !a.idle.provisional {
			r.keys.approve(next)
		}
		r.wg.Go(func() { next.reclaim(a.lease.Epoch()) })
	}
}

// serve runs the work hook and enforces the idle timeout, until the key is fenced or stops.
func (a *activation[T]) serve() {
	ctx := a.serving // only this goroutine replaces it
	var working sync.WaitGroup
	defer working.Wait()
	var workSucceeded <-chan time.Time
	if a.replica.config.Work != nil {
		working.Go(func() { a.work(ctx) })
		workSucceeded = time.After(a.trial)
	}

	idle := time.NewTimer(min(a.replica.config.IdleTimeout, provisionalIdle))
	defer idle.Stop()
	for {
		select {
		case <-ctx.Done():
			a.step(noEvent) // records a fence, without waiting for the work
			return
		case <-workSucceeded:
			a.replica.mu.Lock()
			a.recordSuccessLocked()
			a.replica.mu.Unlock()
		case <-idle.C:
			nextCheck := a.stopIfIdle()
			idle.Reset(nextCheck)
		}
	}
}

// awaitResumption serves a fenced key again if its lease resumes, and otherwise stops it.
func (a *activation[T]) awaitResumption() {
	r := a.replica
	err := a.lease.AwaitHeld(a.untilStop)

	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		a.stopLocked(ReasonLost)
	} else {
		a.serveLocked()
	}
}

// awaitCallers waits until the callers, which have been cut, are done.
func (a *activation[T]) awaitCallers() {
	overdue := time.After(slowCaller)
	for a.inUse() {
		select {
		case <-a.unused:
		case <-overdue:
			a.replica.log.Warn("key is unavailable until its canceled callers return",
				"key", a.key, "epoch", a.lease.Epoch())
		}
	}
}

func (a *activation[T]) inUse() bool {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	return a.life.InUse()
}

// release releases the lease, unless the key is abandoned. A semaphore keeps a drain from flooding the cluster.
func (a *activation[T]) release() {
	r := a.replica
	state := a.step(noEvent)
	if state == keystate.Abandoned {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.abandoned = append(r.abandoned, a.lease)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	select {
	case r.releaseSlots <- struct{}{}:
		defer func() { <-r.releaseSlots }()
	case <-ctx.Done():
	}
	if err := a.lease.Release(ctx); err != nil { // the holder keeps trying, and reports it at shutdown
		r.log.Debug("cannot release the lease", "key", a.key, "epoch", a.lease.Epoch(), "error", err)
	}
}

// finishLocked removes the key from the replica.
func (a *activation[T]) finishLocked() {
	r := a.replica
	a.stepLocked((*keystate.Key).Finish)
	delete(r.keys.byKey, a.key)
	r.listed.keyUnreservedLocked(a.key)
	close(a.stopped)
	wakeup.Signal(r.placer.wake) // the placer may now move or take another key
}
