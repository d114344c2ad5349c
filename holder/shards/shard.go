package shards

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// State is the state of a key on one replica.
type State string

// Shard states.
const (
	// Waiting means that the replica is waiting for the key to be granted, or for its lease to
	// resume.
	Waiting State = "waiting"
	// Working means that the work is running.
	Working State = "working"
	// Moving means that the work was canceled so that the key can move to another replica.
	Moving State = "moving"
	// BackingOff means that the work returned early, or the acquire failed for a reason other than
	// the key being held. The replica will retry.
	BackingOff State = "backing_off"
)

// shard is a key that this replica owns or is acquiring. The replica's mutex guards its fields.
type shard struct {
	replica *replica
	index   int // of the key
	cancel  context.CancelCauseFunc

	state   State
	lease   *holder.Lease    // while it is Working or Moving
	held    *lease.HeldError // the current owner while Waiting, if known
	err     error            // the reason for BackingOff; nil if the work returned nil
	leaving bool             // queued to move
	stopped bool             // cancel was called
}

func (sh *shard) key() string { return sh.replica.keys.keys[sh.index] }

// startLocked starts a shard for the key of that index.
func (r *replica) startLocked(works context.Context, k int) {
	ctx, cancel := context.WithCancelCause(works)
	sh := &shard{replica: r, index: k, cancel: cancel, state: Waiting}
	r.shards[sh.key()] = sh
	r.running.Go(func() {
		defer sh.end()
		sh.runLoop(ctx)
	})
}

// stopLocked cancels the shard and its work.
func (sh *shard) stopLocked(cause error) {
	sh.stopped = true
	sh.cancel(cause)
}

// end removes the shard and wakes rebalanceLoop, which may restart it.
func (sh *shard) end() {
	r := sh.replica
	sh.cancel(nil)
	r.mu.Lock()
	if sh.state == Moving {
		r.moving--
	}
	delete(r.shards, sh.key())
	r.ended = append(r.ended, sh.index)
	r.mu.Unlock()
	wakeup.Signal(r.wake)
}

// runLoop runs the work under the key's lease, restarting it until ctx ends.
func (sh *shard) runLoop(ctx context.Context) {
	for failures := 0; sh.enterWaiting(); failures++ {
		worked, err := sh.run(ctx)
		if !sh.enterBackoff(err) {
			return
		}
		if worked > maxBackoff {
			failures = 0
		}
		level := slog.LevelWarn
		if failures > 0 {
			level = slog.LevelDebug // already logged
		}
		sh.replica.log.Log(ctx, level, "shard work exited; restarting", "key", sh.key(), "worked", worked, "error", err)
		backoff().Sleep(ctx, failures)
	}
}

// run waits for the key and runs the work until it returns with the lease held, or ctx ends. It
// returns the duration of the last run.
func (sh *shard) run(ctx context.Context) (worked time.Duration, err error) {
	r := sh.replica
	select {
	case r.acquiring <- struct{}{}:
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	responded := sync.OnceFunc(func() { <-r.acquiring })
	defer responded()
	waiting := holder.WithWaitObserver(func(held lease.HeldError) {
		responded()
		sh.setHeld(&held)
	})
	err = r.holder.Run(ctx, sh.key(), func(ctx context.Context, l *holder.Lease) error {
		responded()
		sh.workStarted(l)
		defer sh.workReturned()
		began := time.Now()
		err := r.config.Work(ctx, l)
		worked = time.Since(began)
		return err
	}, append(slices.Clone(r.config.Options), waiting)...)
	return worked, err
}

// enterWaiting sets the state to Waiting. It returns false if the shard must stop.
func (sh *shard) enterWaiting() bool {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.stopped || sh.replica.stopping {
		return false
	}
	sh.state, sh.held, sh.err = Waiting, nil, nil
	return true
}

func (sh *shard) setHeld(held *lease.HeldError) {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.state == Waiting { // ignore reports in other states
		sh.held = held
	}
}

func (sh *shard) workStarted(l *holder.Lease) {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.state == Waiting {
		sh.state = Working
	}
	sh.lease, sh.held = l, nil
}

// workReturned records that the work has returned. A key that is queued to move then moves
// immediately.
func (sh *shard) workReturned() {
	r := sh.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	sh.lease = nil
	if sh.state == Working {
		sh.state = Waiting
	}
	if sh.leaving && !sh.stopped {
		sh.stopLocked(r.movedLocked(sh))
	}
}

// enterBackoff sets the state to BackingOff. It returns false if the shard must stop.
func (sh *shard) enterBackoff(err error) bool {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.stopped || sh.replica.stopping {
		return false
	}
	sh.state, sh.err = BackingOff, err
	return true
}
