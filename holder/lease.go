package holder

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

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
	key    string
	epoch  uint64
	slot   int

	generation atomic.Uint64

	mu       sync.Mutex
	requests sequencer
	// end is the earliest time at which the lease can expire without its session. It never decreases.
	end time.Duration
	// keepUntil is when the minimum of [WithAtLeast] has certainly passed, or 0.
	keepUntil time.Duration
	// fence says why the lease is not held. It is nil while it is. Invariant: once its reason is
	// not [lease.ReasonExpiredLocally], it does not change.
	fence    *lease.FencedError
	floor    uint64
	renewals progress
	// session is the latest session that a renewal has named, or nil. Only renewals with a number above
	// detachedAt can prove that the lease is attached to it.
	session    *session
	detachedAt uint64
	attached   bool
	// ended says that there is nothing to release: the store no longer has the lease, or must keep it.
	// Invariant: fence is then set, permanently.
	ended bool
	// releaseSent says that the calls that were queued before the release have returned.
	releaseSent bool
	// quiet demotes the lease's log records to debug level. counted is set while the change log
	// counts it as fenced.
	quiet, counted bool
	// queued says that an automatic renewal waits to be sent.
	queued bool
	// renewal is the configured mode, except while [Holder.Run] waits for the lease to resume.
	renewal Renewal
	ctx     context.Context // created lazily by Context
	cancel  context.CancelCauseFunc
	changed chan struct{} // closed when fence changes; nil if nobody waits for that

	// These belong to the holder's set of leases and its schedule, under its mutex.
	sameKey            *Lease
	deadlineTimer      leaseTimer
	due                time.Duration // of the next renewal, unless a round comes first
	standalone, listed bool          // whether it belongs in schedule.standalone, and is there

	// reported is set once a change of the lease is passed to OnChange, and unreported if none ever
	// will be. The change queue's mutex guards both.
	reported, unreported bool
}

// Key returns the key.
func (l *Lease) Key() string { return l.key }

// Owner returns the owner.
func (l *Lease) Owner() string { return l.holder.config.Owner }

// Epoch returns the fencing token. Pass it with every write, and have the resource reject tokens
// lower than the highest it has seen; package guard implements this.
func (l *Lease) Epoch() uint64 { return l.epoch }

// NextGeneration increments the generation of the lease and returns it. Generations order the
// successive users of one lease within this process, as epochs order owners. Each Open of package
// statestore starts one, and its State is valid only until the next.
func (l *Lease) NextGeneration() uint64 { return l.generation.Add(1) }

// Generation returns the latest result of [Lease.NextGeneration], or 0 before the first call.
func (l *Lease) Generation() uint64 { return l.generation.Load() }

// ForgottenAtEpoch returns the forgotten floor: state written for the key at or below this epoch
// counts as erased. It is updated by renewals and by [Lease.Forget].
func (l *Lease) ForgottenAtEpoch() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.floor
}

// Check returns nil if the lease is held, or a [*lease.FencedError] that explains why not. Call it
// before each action that must be exclusive.
//
// Check reads the clock instead of relying on a timer, so it fails immediately in a process that
// was paused past the deadline. It cannot protect against a pause between the check and the action;
// use [Lease.Epoch] for that.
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

// Remaining returns the time until the current deadline, with the margin already subtracted, or 0
// if the lease is not held. Use the value immediately, for example as a timeout.
func (l *Lease) Remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked() != nil {
		return 0
	}
	return max(0, l.deadlineLocked()-l.holder.clock.Monotonic())
}

// Context returns a context that is canceled when the lease is no longer held. Its [context.Cause]
// is a [*lease.FencedError]. If the lease resumes, the context stays canceled, and the next call
// returns a new one.
//
// Cancellation relies on a timer, and can be up to a second late after the machine was suspended.
// Call [Lease.Check] as well before exclusive actions.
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

// AwaitHeld waits for a fenced lease to resume, and returns nil once it is held. It returns a
// [*lease.FencedError] if the lease has ended, the store rejects its renewal, or ctx ends.
func (l *Lease) AwaitHeld(ctx context.Context) error {
	if fence := l.awaitHeld(ctx); fence != nil {
		return fence
	}
	return nil
}

// Renew renews the lease now. It is needed only with [Manual] renewal. It waits for previous calls
// on this lease, then calls the store once, with a timeout of TTL minus margin. After a transient
// failure, the lease remains held until its deadline, and you can call Renew again.
//
// It returns a [*lease.FencedError] if the lease was already lost or released, a [*lease.LostError]
// if it has ended at the store, and [lease.ErrUnavailable] or [lease.ErrOutcomeUnknown] during an
// outage.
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

// Forget raises the key's forgotten floor to this lease's epoch, so that later owners treat all
// state written so far as erased. Like [Lease.Renew], it calls the store once and is safe to retry.
//
// It returns a [*lease.FencedError] if the lease is not held, and otherwise the errors of Renew. If
// the outcome is unknown, retry or call Renew before you write anything else for the key.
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

// Release ends the lease locally, then releases it at the store so that the next owner need not
// wait for it to expire. [Lease.Held] becomes false immediately, so finish your work first. Calls
// already queued on this lease are still sent; later ones fail.
//
// It returns nil once the lease has ended at the store, even if it had already expired. If the
// store is unreachable until ctx ends or the lease runs out, it returns [lease.ErrUnavailable] or
// [lease.ErrOutcomeUnknown]. You can then retry, or leave it: the key is free within two TTLs,
// excluding time without a leader.
//
// ctx limits only the wait: if it ends, the holder completes the release in the background. If it
// has already ended, as it often has in a deferred call, Release waits for up to a second.
//
// Before the minimum of [WithAtLeast] has passed, the store keeps the key taken for the rest of it.
func (l *Lease) Release(ctx context.Context) error {
	ctx, cancel := graceIfEnded(ctx)
	defer cancel()
	err := l.release(ctx)
	if err != nil && (ctx.Err() != nil || retry.TimeLeft(ctx) < retry.MinAttempt) {
		l.holder.startCleanup(l.key, err, l.holder.timing.ttl, func(ctx context.Context) {
			if err := l.release(ctx); err != nil {
				l.holder.log.Debug("cannot complete a canceled release", "key", l.key, "epoch", l.epoch, "error", err)
			}
		})
	}
	return err
}

// release is Release for as long as ctx lasts.
func (l *Lease) release(ctx context.Context) error {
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
	l.mu.Lock()
	l.releaseSent = true
	l.mu.Unlock()
	if l.Ended() {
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

// Ended reports whether there is nothing left to release: the lease is known to have ended at the
// store, or will end after the minimum of [WithAtLeast]. An evicted lease can be lost without
// having ended. Release it once the work has stopped, so that the next owner need not wait.
func (l *Lease) Ended() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended
}

// lostFence returns the fence if the lease has ended at the store. It returns nil after a merely
// local release, so that calls queued before it are still sent.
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
