package local

import (
	"cmp"
	"context"
	"encoding/binary"
	"os"
	"time"
)

// An application that commits without a pause leaves no moment in which the WAL could restart. And SQLite never shrinks
// the WAL's file. A "reset" solves both: it pauses the application, checkpoints the rest, and empties the file.
//
// The write lock would pause the application too, but would fail any transaction that has read first, or has no busy
// timeout. So a reset takes the read locks, at a moment when no transaction is open. Every transaction begins by taking
// one of those, and SQLite retries that for ten seconds, whatever the busy timeout. It has no statement that does this,
// so the copy follows the locking protocol itself: https://sqlite.org/walformat.html#locking_matrix.

const (
	// resetBytes is the size above which the WAL is reset. It is twice what ordinary checkpoints let it reach.
	resetBytes = 8 << 20
	// maxResetBacklog is the most that a reset captures and checkpoints, so that it takes far less than ten seconds.
	maxResetBacklog = 32 << 20
	// resetLockAttempts take about a tenth of a second, without a sleep that would miss the gap between transactions.
	resetLockAttempts = 100_000
	// pauseRatio is how much longer the application runs than it is paused.
	pauseRatio = 5

	// WatchInterval is how often to call [Copy.LimitWAL] while the application may be writing fast. A batch can add
	// 4 MiB in that time.
	WatchInterval = 20 * time.Millisecond
	// retryInterval is how often a WAL is checkpointed that stays too large, but hardly grows. While it does not change
	// at all, as behind an open cursor, that soon grows to maxRetryInterval.
	retryInterval    = 400 * time.Millisecond
	maxRetryInterval = time.Minute
)

// limitAttempt is the result of a checkpoint of [Copy.LimitWAL].
type limitAttempt struct {
	state   State
	ended   time.Time
	backoff time.Duration // until the next attempt at the same state
}

// isOvergrown reports whether the WAL of a state, or its file as last seen, is too large.
func (c *Copy) isOvergrown(s State) bool {
	return max(s.walBytes(), c.walFileBytes.Load()) > c.resetBytes
}

// NeedsLimit reports whether the WAL of a state needs a call of [Copy.LimitWAL].
func (c *Copy) NeedsLimit(s State) bool {
	last := c.limited.Load()
	return c.isOvergrown(s) && (s != last.state || time.Since(last.ended) >= last.backoff)
}

// LimitWAL checkpoints the WAL if [Copy.NeedsLimit], and reports whether it did. After an error, the copy can only be
// closed.
func (c *Copy) LimitWAL(ctx context.Context) (overgrown bool, err error) {
	state, err := c.State()
	if err != nil || !c.NeedsLimit(state) {
		return false, err
	}
	return true, c.advance(func() error { return c.checkpointIfDue(ctx, state) })
}

func (c *Copy) checkpointIfDue(ctx context.Context, state State) error {
	last := c.limited.Load()
	hasGrown := int64(state.FramesSince(last.state))*state.pageSize() > c.resetBytes/2
	isDue := hasGrown || time.Since(last.ended) >= retryInterval
	if !isDue || time.Now().Before(c.nextPause) {
		return nil
	}
	_, err := c.checkpoint(ctx)
	attempt := limitAttempt{ended: time.Now(), backoff: retryInterval}
	attempt.state, _ = c.State() // the next call reports the error
	if attempt.state == last.state {
		attempt.backoff = min(8*last.backoff, maxRetryInterval)
	}
	c.limited.Store(&attempt)
	return err
}

// reset reports whether it has emptied the WAL. It makes that many attempts to find a moment without a transaction.
func (c *Copy) reset(ctx context.Context, attempts int) (done bool, err error) {
	err = c.withoutReader(ctx, func() error {
		for range attempts {
			if setLock(c.index, exclusiveLock, walReadLocksRange()) {
				done, err = c.resetWhilePaused(ctx)
				return cmp.Or(err, c.resume())
			}
		}
		return nil
	})
	return done, err
}

// resetWhilePaused needs all read locks but that of the database exclusively. No commit is possible meanwhile.
func (c *Copy) resetWhilePaused(ctx context.Context) (done bool, err error) {
	state, err := c.State()
	backlog := int64(state.WALFrames()-c.checkpointedFrames()) * state.pageSize()
	if err != nil || !state.isSettled() || backlog > maxResetBacklog {
		return false, err
	}
	// The application must not wait for the turns of other databases.
	if err := c.capture(Processors(nil).Limit(ctx)); err != nil {
		return false, err
	}
	if err := c.setReadMarks(unusedReadMark); err != nil { // a checkpoint would take them for readers
		return false, err
	}

	isAlone := false
	err = c.verifyAround(func() error {
		setLock(c.index, noLock, databaseLockRange())
		err := c.runCheckpoint(c.reader)
		// A transaction can begin as soon as the checkpoint is complete. It then cannot commit, but prevents the reset.
		isAlone = setLock(c.index, exclusiveLock, databaseLockRange()) && setLock(c.index, exclusiveLock, writerLocksRange())
		return unlessBusy(err)
	})
	current, stateErr := c.State() // differs if a connection has rebuilt the index
	isComplete := isAlone && current == state && c.checkpointedFrames() == state.WALFrames()
	if err := cmp.Or(err, stateErr); err != nil || !isComplete {
		return false, err
	}
	return true, c.emptyWAL(state)
}

// emptyWAL does what ends a checkpoint in the mode TRUNCATE.
func (c *Copy) emptyWAL(state State) error {
	c.mu.Lock() // a verification must not find the index half written
	defer c.mu.Unlock()
	restarted := state.restarted()
	var noFrames [4]byte
	_, headerErr := c.index.WriteAt(restarted[:], 0)
	_, backfillErr := c.index.WriteAt(noFrames[:], backfillOffset)
	_, attemptedErr := c.index.WriteAt(noFrames[:], backfillAttemptedOffset)
	c.walFileBytes.Store(0)
	return cmp.Or(headerErr, backfillErr, attemptedErr, os.Truncate(c.walPath(), 0))
}

// resume lets transactions begin. It keeps the first read lock as a reader of all frames so far would, which protects
// the WAL until [Copy.withoutReader] returns.
func (c *Copy) resume() error {
	state, err := c.State()
	if err != nil {
		return err
	}
	if err := c.setReadMarks(uint32(state.WALFrames())); err != nil {
		return err
	}
	all := walReadLocksRange()
	setLock(c.index, noLock, writerLocksRange())
	setLock(c.index, noLock, databaseLockRange())
	setLock(c.index, sharedLock, lockRange{start: all.start, length: 1})
	setLock(c.index, noLock, lockRange{start: all.start + 1, length: all.length - 1})
	return nil
}

// setReadMarks sets the mark of the first read lock, and marks the others as unused.
func (c *Copy) setReadMarks(first uint32) error {
	marks := binary.NativeEndian.AppendUint32(nil, first)
	for range walReadLocks - 1 {
		marks = binary.NativeEndian.AppendUint32(marks, unusedReadMark)
	}
	_, err := c.index.WriteAt(marks, readMarksEnd-int64(len(marks)))
	return err
}
