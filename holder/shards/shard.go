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

// State is what a replica does about a key.
type State string

// The states.
const (
	// Waiting: for the key to be granted, or for its lease to be held again.
	Waiting State = "waiting"
	// Working: the work runs under the lease.
	Working State = "working"
	// Moving: the work has been told to stop, and the key goes to another replica then.
	Moving State = "moving"
	// Pausing: the work has returned by itself, or the store has refused the key for
	// another reason than that it is held. The key is tried again.
	BackingOff State = "backing_off"
)

// shard is one key that this replica has, or tries to have. Its fields are guarded by the
// replica's mutex.
type shard struct {
	replica *replica
	index   int // of the key
	cancel  context.CancelCauseFunc

	state   State
	lease   *holder.Lease    // while it is Working or Moving
	held    *lease.HeldError // who is in the way, while it is Waiting and that is known
	err     error            // why it is Pausing; nil if the work has returned nil
	leaving bool             // it is to be moved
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

// stopLocked has the shard end: its work first, if that runs.
func (sh *shard) stopLocked(cause error) {
	sh.stopped = true
	sh.cancel(cause)
}

// end notes that the shard has ended, and has shareLoop look whether another is to begin.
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

// runLoop has the work run under the key's lease, again and again, until ctx ends.
func (sh *shard) runLoop(ctx context.Context) {
	for failures := 0; sh.contend(); failures++ {
		worked, err := sh.run(ctx)
		if !sh.pausing(err) {
			return
		}
		if worked > maxPause {
			failures = 0
		}
		level := slog.LevelWarn
		if failures > 0 {
			level = slog.LevelDebug // said before
		}
		sh.replica.log.Log(ctx, level, "shard work exited; restarting", "key", sh.key(), "worked", worked, "error", err)
		pause(ctx, failures)
	}
}

// run acquires the key, waiting in the queue, and runs the work until that returns while the
// lease is held, or ctx ends. It returns for how long the work has run in the end.
func (sh *shard) run(ctx context.Context) (worked time.Duration, err error) {
	r := sh.replica
	select {
	case r.asking <- struct{}{}:
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	answered := sync.OnceFunc(func() { <-r.asking })
	defer answered()
	waiting := holder.WithWaitObserver(func(held lease.HeldError) {
		answered()
		sh.waits(&held)
	})
	err = r.holder.Run(ctx, sh.key(), func(ctx context.Context, l *holder.Lease) error {
		answered()
		sh.works(l)
		defer sh.hasWorked()
		began := time.Now()
		err := r.config.Work(ctx, l)
		worked = time.Since(began)
		return err
	}, append(slices.Clone(r.config.Options), waiting)...)
	return worked, err
}

// contend notes that the key is asked for, and returns false if the shard is to end.
func (sh *shard) contend() bool {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.stopped || sh.replica.stopping {
		return false
	}
	sh.state, sh.held, sh.err = Waiting, nil, nil
	return true
}

func (sh *shard) waits(held *lease.HeldError) {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.state == Waiting { // and it is not the work that waits for something of its own
		sh.held = held
	}
}

func (sh *shard) works(l *holder.Lease) {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.state == Waiting {
		sh.state = Working
	}
	sh.lease, sh.held = l, nil
}

// hasWorked notes that the work has returned. If the key is to be moved, there is no need
// to wait any longer.
func (sh *shard) hasWorked() {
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

// pausing notes that the key is tried again after a pause, and returns false if the shard is
// to end.
func (sh *shard) pausing(err error) bool {
	sh.replica.mu.Lock()
	defer sh.replica.mu.Unlock()
	if sh.stopped || sh.replica.stopping {
		return false
	}
	sh.state, sh.err = BackingOff, err
	return true
}
