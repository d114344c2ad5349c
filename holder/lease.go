package holder

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// A Lease is the user's handle. The decisions about it are made by the "core", the holder's state machine in
// package core. holder.step(f) locks the holder, tells the core the time, which fences overdue leases, and
// calls f.
//
// Checking a lease must be cheap, so it normally takes no lock. After each change, the core publishes a "view"
// of the lease: an immutable snapshot with its deadline and, if it is not held, a "fence", the error that says
// why.

// Lease represents ownership of a key, for as long as [Lease.Check] returns nil. Unless
// [Config.Renewal] is [Manual], it is renewed automatically until it is released or lost. It is
// safe for concurrent use. Methods that take no context never wait for the store.
//
// # Life cycle
//
// A lease is held from its grant until its deadline, which is [Config.Margin] before the earliest
// time it could expire at the store. Each successful renewal extends the deadline. At the deadline,
// the lease is fenced and the owner must stop. If a renewal then succeeds, the lease resumes with
// the same epoch, and no other owner has held the key in between. Once the store reports that the
// lease has ended, it is permanently lost, and you must acquire the key again.
type Lease struct {
	holder *Holder
	slot   int // see WithSlots
	// view is the latest snapshot that the core has published.
	view atomic.Pointer[core.View]
	// updated is closed after the next update of view. It is nil if nobody waits for that.
	updated atomic.Pointer[chan struct{}]

	// The holder's mutex guards these, except for the key and epoch, which are immutable.
	state    core.Lease      // the core's record of this lease
	requests sequencer       // makes Renew, Forget and Release take turns
	ctx      context.Context // created lazily by Context
	cancel   context.CancelCauseFunc

	// The change queue's mutex guards these.
	reported   bool // a change of the lease has been passed to OnChange
	suppressed bool // none ever will be; see [changeQueue.compactLocked]
}

func (h *Holder) newLease(r lease.Record) *Lease {
	l := &Lease{holder: h}
	l.state = core.Lease{Key: r.Key, Epoch: r.Epoch, Handle: l}
	return l
}

func leaseOf(state *core.Lease) *Lease { return state.Handle.(*Lease) }

// Key returns the key.
func (l *Lease) Key() string { return l.state.Key }

// Owner returns the owner.
func (l *Lease) Owner() string { return l.holder.config.Owner }

// Epoch returns the fencing token. Pass it with every read and write, and have the resource reject tokens
// lower than the highest it has seen; package guard implements this.
func (l *Lease) Epoch() uint64 { return l.state.Epoch }

// ForgottenAtEpoch returns the forgotten floor: state written for the key at or below this epoch
// counts as erased. It is updated by renewals and by [Lease.Forget].
func (l *Lease) ForgottenAtEpoch() uint64 { return l.view.Load().Floor }

// Check returns nil if the lease is held, or a [*lease.FencedError] that explains why not. Call it
// before each action that must be exclusive.
//
// Check reads the clock instead of relying on a timer, so it fails immediately in a process that
// was paused past the deadline. It cannot protect against a pause between the check and the action;
// use [Lease.Epoch] for that.
func (l *Lease) Check() error {
	if _, fence := l.check(); fence != nil {
		return fence
	}
	return nil
}

// check returns the time until the deadline, or why the lease is not held. It takes no lock while the view
// shows time left. Otherwise it runs a step, which fences the lease and cancels its context. A caller that sees
// Check fail thus also sees the context canceled.
func (l *Lease) check() (left time.Duration, fence *lease.FencedError) {
	if view, deadline := l.deadline(); view.Fence == nil {
		left = deadline - l.holder.clock.Monotonic()
		if left > 0 {
			return left, nil
		}
	}
	l.holder.step(func(c *core.Core) { left, fence = c.Remaining(&l.state) })
	return left, fence
}

// deadline returns the published view and deadline.
func (l *Lease) deadline() (*core.View, time.Duration) {
	return l.deadlineWith(l.holder.sessionDeadline.Load)
}

// deadlineWith returns a view, and the deadline that goes with it. sessionDeadline is a parameter for tests.
//
// A lease that is attached to the session also gets the session's deadline, which is published separately.
// Between reading the two, the lease could be detached and the session extended, and the lease must not get
// that extension. So deadlineWith reads the view again, and starts over if it has changed.
func (l *Lease) deadlineWith(sessionDeadline func() int64) (*core.View, time.Duration) {
	for {
		view := l.view.Load()
		if !view.Attached {
			return view, view.Deadline
		}
		session := time.Duration(sessionDeadline())
		if view == l.view.Load() {
			return view, max(view.Deadline, session)
		}
	}
}

// Held reports whether the lease is held: whether [Lease.Check] would return nil.
func (l *Lease) Held() bool { return l.Check() == nil }

// Remaining returns the time until the current deadline, with the margin already subtracted, or 0
// if the lease is not held. Use the value immediately, for example as a timeout.
func (l *Lease) Remaining() time.Duration {
	left, _ := l.check()
	return left
}

// Context returns a context that is canceled when the lease is no longer held. Its [context.Cause]
// is a [*lease.FencedError]. If the lease resumes, the context stays canceled, and the next call
// returns a new one.
//
// Cancellation relies on a timer, and can be up to a second late after the machine was suspended.
// It can be as late if a million leases are fenced together.
// Call [Lease.Check] as well before exclusive actions.
func (l *Lease) Context() (ctx context.Context) {
	l.holder.step(func(c *core.Core) {
		fence := c.View(&l.state).Fence
		resumed := l.ctx != nil && fence == nil && l.ctx.Err() != nil
		if l.ctx == nil || resumed {
			// enclose records l in the context, to detect code that waits for a key that it already holds.
			l.ctx, l.cancel = context.WithCancelCause(l.holder.enclose(context.Background(), l))
			if fence != nil {
				l.cancel(fence)
			}
		}
		ctx = l.ctx
	})
	return ctx
}

// publishLocked replaces the view, and then wakes whoever waits for that.
func (l *Lease) publishLocked(view core.View) {
	l.view.Store(&view)
	if view.Fence != nil && l.cancel != nil {
		l.cancel(view.Fence)
	}
	updated := l.updated.Swap(nil)
	if updated != nil {
		close(*updated)
	}
}

// nextUpdate returns a channel that is closed at the next update of the view. Call it before reading the view,
// so that no update is missed. Concurrent callers share one channel, which the first creates.
func (l *Lease) nextUpdate() <-chan struct{} {
	for {
		if updated := l.updated.Load(); updated != nil {
			return *updated
		}
		l.updated.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// AwaitHeld waits for a fenced lease to resume, and returns nil once it is held. It returns a
// [*lease.FencedError] if the lease has ended, the store rejects its renewal, or ctx ends.
func (l *Lease) AwaitHeld(ctx context.Context) error {
	if fence := l.awaitHeld(ctx); fence != nil {
		return fence
	}
	return nil
}

func (l *Lease) awaitHeld(ctx context.Context) (fence *lease.FencedError) {
	for {
		var updated <-chan struct{}
		l.holder.step(func(c *core.Core) {
			view := c.View(&l.state)
			fence = view.Fence
			canResume := view.Phase == core.Fenced && l.state.Rejection() == nil
			if canResume {
				updated = l.nextUpdate()
			}
		})

		if updated == nil { // nothing to wait for: the lease is held, or cannot resume
			return fence
		}
		select {
		case <-updated:
		case <-ctx.Done():
			return fence
		}
	}
}
