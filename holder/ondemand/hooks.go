package ondemand

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
)

// When a hook fails, the cause may be the replica, as with a full disk, or the key. So a failure is blamed on both:
//
//   - The replica (placer.hookFailures). After several different keys have failed in a row, the replica pauses before
//     it takes another key.
//   - The key (replica.listed). This matters only for the keys in [Config.Keys], which replicas start without being
//     asked. The replica delays its next attempt to start the key.

func (a *activation[T]) callWithTimeout(ctx context.Context, name string, hook Hook[T]) error {
	ctx, cancel := context.WithTimeout(ctx, a.replica.config.HookTimeout)
	defer cancel()
	return a.call(ctx, name, hook)
}

// call runs a hook. Like net/http, it confines a panic, so that one key cannot take down the others.
func (a *activation[T]) call(ctx context.Context, name string, hook Hook[T]) (err error) {
	if hook == nil {
		return nil
	}
	defer func() {
		attrs := []any{"key", a.key, "epoch", a.lease.Epoch(), "during", name}
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			attrs = append(attrs, "stack", string(debug.Stack()))
		}
		if err != nil && !errors.Is(err, ErrRefused) {
			a.replica.log.Warn("key has failed", append(attrs, "error", err)...)
			err = fmt.Errorf("%s: %w", name, err)
		}
	}()
	return hook(ctx, a.lease, &a.state)
}

var errWorkReturned = errors.New("returned while the key was held")

// work runs [Config.Work] until ctx ends, which happens when the key is fenced or stops.
func (a *activation[T]) work(ctx context.Context) {
	began := a.replica.clock.Monotonic()
	err := a.call(ctx, "work", a.replica.runWork)
	if err != nil {
		a.failWork(err, a.replica.clock.Monotonic()-began)
	}
}

// runWork calls [Config.Work]. The hook has failed if, and only if, it returns while the lease is held and
// ctx has not ended.
func (r *Replica[T]) runWork(ctx context.Context, l *holder.Lease, state *T) error {
	err := r.config.Work(ctx, l, state)
	returnedEarly := l.Held() && ctx.Err() == nil
	if returnedEarly {
		return cmp.Or(err, errWorkReturned)
	}
	return nil
}

// failWork gives up a key whose work has failed after that time.
func (a *activation[T]) failWork(err error, workTime time.Duration) {
	r := a.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	if errors.Is(err, ErrRefused) { // as in a start, that is no fault of the replica
		a.workErr = err
		a.stopLocked(ReasonRejected)
		r.listed.unserved.refuseLocked(a.key, err)
		a.blameKeyLocked()
		return
	}
	// errPending marks an error as temporary, so the key's callers wait for the key to start again.
	a.workErr = fmt.Errorf("%w: %v", errPending, err)

	// Stop the key. If it is being offered to another replica, withdraw the offer first. A declined offer would cancel
	// the stop, and the key would keep serving without its work.
	r.placer.offers.withdraw(a)
	a.moveLocked(ReasonFailed, keystate.Immediately())

	a.recordFailureLocked()
	r.placer.hookFailures.noteWork(workTime)
	if a.ranOnPeer { // the key has worked elsewhere, so this replica is probably at fault
		r.placer.hookFailures.backOff(r.placer.now())
		r.placer.preference.failLocked(a.key, 0)
	}
}

// recordSuccessLocked forgets earlier failures, because the key has proved to run on this replica.
func (a *activation[T]) recordSuccessLocked() {
	a.replica.placer.hookFailures = failureRecord{}
	a.replica.placer.preference.succeedLocked(a.key)
	a.replica.listed.succeedLocked(a.key)
}

func (a *activation[T]) recordStartFailure(err error) {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	if errors.Is(err, ErrRefused) { // the hook has declined this key, which is no fault of the replica
		a.blameKeyLocked()
		return
	}
	a.replica.moves[ReasonFailed]++ // for the metrics
	a.recordFailureLocked()
}

// recordFailureLocked blames both this replica and the key for a failed hook.
func (a *activation[T]) recordFailureLocked() {
	a.replica.placer.hookFailures.fail(a.key, a.replica.clock.Monotonic())
	a.blameKeyLocked()
}

// blameKeyLocked delays this replica's next attempt at the key, if it is one of [Config.Keys].
func (a *activation[T]) blameKeyLocked() { a.replica.listed.failLocked(a.key) }
