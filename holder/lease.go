package holder

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Lease is a key that this process owns, for as long as [Lease.Check] returns nil. It is renewed
// automatically until it is released or lost, unless [Config.Renewal] is [Manual]. Its methods are
// safe for concurrent use. Those without a context never wait for the store.
//
// # Life cycle
//
// A lease is held from its grant to its deadline. The deadline is a margin before the time at
// which the store could end the lease, and each successful renewal moves it. At the deadline the
// holder is fenced, whatever the reason. If a renewal succeeds before the store has ended the
// lease, it is held again, under the same epoch: nobody else has had the key in between. Once
// the store says that the lease has ended, it is lost permanently: acquire the key again.
type Lease struct {
	holder *Holder
	key    string
	epoch  uint64
	slot   int

	generation atomic.Uint64

	mu       sync.Mutex
	requests sequencer
	// end is when the store may end the lease. It never goes back.
	end time.Duration
	// keepUntil is when the minimum of [WithAtLeast] has certainly passed, or 0.
	keepUntil time.Duration
	// fence says why the lease is not held. It is nil while it is. Invariant: once its reason is
	// not [lease.ReasonExpiredLocally], it does not change.
	fence *lease.FencedError
	// ended says that there is nothing to release: the store no longer has the lease, or must keep it.
	// Invariant: fence is then set, permanently.
	ended bool
	// started and succeeded are the numbers of the latest renewal and the latest successful one.
	// Renewals overlap, and end in any order.
	started, succeeded uint64
	// rejection is the error of the latest renewal, if the store rejected it without ending the lease.
	rejection error
	// quiet says that the lease has no log lines of its own at info level. counted says that it
	// is among the fenced leases that the log counts.
	quiet, counted bool
	floor          uint64
	// queued says that an automatic renewal waits to be sent. inBulk says that the latest renewal is
	// in an open bulk request.
	queued, inBulk bool
	// renewal is that of the config, except while [Holder.Run] waits to hold a lease again.
	renewal Renewal
	ctx     context.Context // made at the first call of Context
	cancel  context.CancelCauseFunc
	changed chan struct{} // closed when fence changes; nil if nobody waits for that

	deadlineTimer, extraTimer leaseTimer // of the holder's schedule, under its mutex
	// reported says that OnChange gets, or got, a change of the lease. unreported says that it gets
	// none. Both are under the mutex of the holder's changes.
	reported, unreported bool
}

// Key returns the key.
func (l *Lease) Key() string { return l.key }

// Owner returns the owner.
func (l *Lease) Owner() string { return l.holder.config.Owner }

// Epoch returns the fencing token. Pass it to every resource that must not have two writers, and
// make the resource refuse a lower token than it has seen: package guard does.
func (l *Lease) Epoch() uint64 { return l.epoch }

// NextGeneration increments the generation of the lease and returns it. Generations order the
// successive users of one lease within this process, as epochs order owners. Each Open of package
// statestore starts one, and its State is valid only until the next.
func (l *Lease) NextGeneration() uint64 { return l.generation.Add(1) }

// Generation returns the latest result of [Lease.NextGeneration], or 0 before the first call.
func (l *Lease) Generation() uint64 { return l.generation.Load() }

// ForgottenAtEpoch returns the forgotten floor: state of the key that was written at this epoch
// or a lower one counts as erased. It is as of the latest answer to a renewal or a [Lease.Forget].
func (l *Lease) ForgottenAtEpoch() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.floor
}

// Check returns nil if the lease is held, and otherwise a [*lease.FencedError] with the reason.
// Call it before each act that must be exclusive.
//
// It reads the clock and relies on no timer: in a process that was stopped past its deadline,
// the first call returns the error. It cannot cover the time between the call and the act. The
// epoch does.
func (l *Lease) Check() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if fence := l.checkLocked(); fence != nil {
		return fence
	}
	return nil
}

// Held reports whether the lease is held: whether [Lease.Check] would return nil.
func (l *Lease) Held() bool { return l.Check() == nil }

// Remaining returns the time until the deadline, without another renewal, on this process's
// clock. The margin is already subtracted. It is 0 if the lease is not held. Use it at once, for
// instance as a timeout, and do not store it.
func (l *Lease) Remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked() != nil {
		return 0
	}
	return max(0, l.deadlineLocked()-l.holder.clock.Monotonic())
}

// Context returns a context for work that requires the lease. It is cancelled when the lease is
// no longer held, with the [*lease.FencedError] as its cause (see [context.Cause]). It stays
// cancelled if the lease is resumed; a later call returns a new one.
//
// The cancellation relies on a timer. On a machine that slept it comes up to a second late: work
// that must be exclusive also calls [Lease.Check].
func (l *Lease) Context() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	fence := l.checkLocked()
	if l.ctx == nil || (fence == nil && l.ctx.Err() != nil) {
		l.ctx, l.cancel = context.WithCancelCause(context.Background())
		if fence != nil {
			l.cancel(fence)
		}
	}
	return l.ctx
}

// Renew renews the lease now. You need it only if [Config.Renewal] is [Manual]. It waits for
// earlier calls on this lease, and calls the store once, for at most the TTL less the margin.
// If that fails without a rejection, the lease continues until its deadline. Automatic renewals
// retry; with manual ones, call Renew again.
//
// Errors: a [*lease.FencedError] if the lease was lost or released before; a [*lease.LostError]
// if the store no longer has it; [lease.ErrUnavailable] or [lease.ErrOutcomeUnknown].
func (l *Lease) Renew(ctx context.Context) error {
	l.mu.Lock()
	if fence := l.checkLocked(); fence != nil && fence.Reason != lease.ReasonExpiredLocally {
		l.mu.Unlock()
		return fence
	}
	turn := l.requests.enqueueLocked()
	l.mu.Unlock()
	if err := l.awaitTurn(ctx, lease.OpRenew, turn); err != nil {
		return err
	}
	defer l.finishRequest()
	if fence := l.lostFence(); fence != nil {
		return fence
	}
	return l.holder.renewOne(ctx, l)
}

// Forget raises the forgotten floor of the key to this lease's epoch: for every later owner,
// what was written for the key so far counts as erased. It calls the store once, like [Lease.Renew],
// and can be repeated.
//
// Errors: a [*lease.FencedError] if the lease is not held; otherwise as [Lease.Renew]. If the outcome
// is unknown, repeat it, or call [Lease.Renew], before anything else is written for the key.
func (l *Lease) Forget(ctx context.Context) error {
	l.mu.Lock()
	if fence := l.checkLocked(); fence != nil {
		l.mu.Unlock()
		return fence
	}
	turn := l.requests.enqueueLocked()
	l.mu.Unlock()
	if err := l.awaitTurn(ctx, lease.OpForget, turn); err != nil {
		return err
	}
	defer l.finishRequest()
	if fence := l.expiredFence(); fence != nil {
		return fence
	}
	return l.holder.forgetOne(ctx, l)
}

// Release ends the lease here at once, and then at the store, so that others need not wait for
// its expiry. [Lease.Held] is false from the moment of the call: finish the work before. Earlier
// requests of this lease are still sent, in order; later ones are refused.
//
// It returns nil when the store no longer has the lease, also if it had ended before. If the
// store cannot be reached before ctx ends, or within what is left of the lease, it returns
// [lease.ErrUnavailable] or [lease.ErrOutcomeUnknown]. Another call retries. Otherwise the lease
// expires, later by the time for which the store has no leader.
//
// Before the minimum of [WithAtLeast] has passed, Release returns nil without calling the store.
func (l *Lease) Release(ctx context.Context) error {
	l.mu.Lock()
	l.endLocked(lease.ReasonReleased, lease.CauseReleased)
	turn := l.requests.enqueueLocked()
	bound := l.holder.timing.release(l.end, l.holder.clock.Monotonic())
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	if err := l.awaitTurn(ctx, lease.OpRelease, turn); err != nil {
		return err
	}
	defer l.finishRequest()
	if l.hasEnded() || l.leaveToExpire() {
		return nil
	}
	if err := l.holder.releaseOne(ctx, l); !l.noteReleased(err) {
		return err
	}
	return nil
}

func (l *Lease) finishRequest() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests.finishLocked()
}

// Ended reports whether the store no longer has the lease, as far as the holder knows. A lease that
// was evicted can go on there: release it when the work has stopped, so that others need not wait.
// It is also true for a lease that was left to expire because of [WithAtLeast].
func (l *Lease) Ended() bool { return l.hasEnded() }

func (l *Lease) hasEnded() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended
}

// lostFence returns the fence if the store has ended the lease, and otherwise nil, also after a
// release: requests from before that are still sent.
func (l *Lease) lostFence() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return l.fence
	}
	return nil
}

// expiredFence is lostFence, and also returns the fence of a lease past its deadline.
func (l *Lease) expiredFence() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	fence := l.checkLocked()
	if fence != nil && (l.ended || l.holder.clock.Monotonic() >= l.deadlineLocked()) {
		return fence
	}
	return nil
}
