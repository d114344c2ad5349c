package local

import (
	"cmp"
	"context"
	"database/sql"
	"time"
)

// SQLite does not checkpoint beyond a reader, and restarts the WAL only if all of it is checkpointed, and no reader
// uses it. So the copy's read transaction keeps commits in the WAL until they are captured, whatever the application
// does. The technique is Litestream's.
//
// To let the WAL restart, the copy replaces its reader, and keeps the old one until it has captured all that the new
// one sees. That takes no write lock and no commit, so it disturbs the application no more than any other reader.

const (
	// checkpointSteps is enough for a reader to catch up, and to retry twice if commits have come in between.
	checkpointSteps = 4
	// maxWALBytes is the size at which a checkpoint takes the write lock, if no reset has succeeded; see reset.go.
	maxWALBytes = 256 << 20
	// longestBusySleep is the most that SQLite sleeps between two attempts at a lock.
	longestBusySleep = 100 * time.Millisecond
)

// Checkpoint copies the WAL to the database, and reports whether the next commit can restart it. That needs a moment
// in which the application has no transaction open, and it makes one if the WAL is too large. After an error, the copy
// can only be closed.
func (c *Copy) Checkpoint(ctx context.Context) (complete bool, err error) {
	err = c.advance(func() (err error) {
		complete, err = c.checkpoint(ctx)
		return err
	})
	return complete, err
}

func (c *Copy) checkpoint(ctx context.Context) (complete bool, err error) {
	defer c.holdCheckpointsBack() // a reset ends with no lock
	began, err := c.State()
	if err != nil {
		return false, err
	}
	if err := c.limitPending(ctx); err != nil {
		return false, err
	}
	complete, err = c.catchUp(ctx)
	complete = complete && !c.isWALInUse()
	current, checkpointed, stateErr := c.checkpointedState()
	heldBackByReader := current.salts() == began.salts() && checkpointed < began.WALFrames()
	if err := cmp.Or(err, stateErr); err != nil || heldBackByReader || time.Now().Before(c.nextPause) {
		return complete, err
	}

	paused := time.Now()
	defer func() { c.nextPause = time.Now().Add(pauseRatio * time.Since(paused)) }()
	if c.isOvergrown(current) {
		attempts := resetLockAttempts
		if current == c.limited.Load().state { // a transaction is open, and may be for long
			attempts = 1
		}
		done, err := c.reset(ctx, attempts)
		if done || err != nil {
			return done, err
		}
	}
	if complete || current.walBytes() <= c.maxWALBytes {
		return complete, nil
	}
	return c.catchUpWithWriteLock(ctx)
}

// holdCheckpointsBack keeps the application's checkpoints from copying frames until the copy's next one, or until it
// assists them. An automatic one would otherwise finish what a reader has held back, after which the whole file would
// have to be verified.
func (c *Copy) holdCheckpointsBack() {
	if !c.ApplicationCheckpoints() {
		setLock(c.index, sharedLock, databaseLockRange())
	}
}

// catchUpWithWriteLock is the last resort: for transactions that overlap or are very large, and outside Linux.
func (c *Copy) catchUpWithWriteLock(ctx context.Context) (complete bool, err error) {
	writer := connect(c.Path())
	defer writer.Close()
	if err := lockEagerly(writer); err != nil {
		return false, unlessBusy(err)
	}
	complete, err = c.catchUp(ctx)
	_ = writer.Close() // it uses the WAL too
	return complete && !c.isWALInUse(), err
}

// isWALInUse reports whether a transaction has begun before the WAL was checkpointed, and so keeps it from restarting.
func (c *Copy) isWALInUse() bool {
	for lock := range int64(walReadLocks) {
		if isLocked(c.index, databaseLockOffset+1+lock) {
			return true
		}
	}
	return false
}

// catchUp replaces the reader until it needs nothing in the WAL.
func (c *Copy) catchUp(ctx context.Context) (complete bool, err error) {
	idle := connect(c.Path())
	defer func() { _ = idle.Close() }()
	if err := prepareToWrite(idle); err != nil {
		return false, unlessBusy(err)
	}
	if _, err := idle.Exec("BEGIN"); err != nil { // for the first step to end
		return false, unlessBusy(err)
	}
	for step := 0; step < checkpointSteps && !complete; step++ {
		checkpointed := 0
		err := c.verifyAround(func() error {
			if err := c.endReadAndCheckpoint(idle); err != nil {
				return err
			}
			checkpointed = c.checkpointedFrames()
			_, err := idle.Exec(beginRead)
			return err
		})
		if err != nil {
			return false, unlessBusy(err)
		}
		if err := c.capture(ctx); err != nil {
			return false, err
		}
		complete = checkpointed == c.captured.WALFrames()
		c.reader, idle = idle, c.reader
	}
	return complete, unlessBusy(c.verifyAround(func() error { return c.endReadAndCheckpoint(idle) }))
}

// endReadAndCheckpoint checkpoints all that the end of a read transaction allows. The application's automatic checkpoint
// would otherwise do so later, after which the whole file would have to be verified.
func (c *Copy) endReadAndCheckpoint(db *sql.DB) error {
	if _, err := db.Exec("ROLLBACK"); err != nil {
		return err
	}
	setLock(c.index, noLock, databaseLockRange())
	defer c.holdCheckpointsBack()
	return c.runCheckpoint(db)
}

// runCheckpoint runs a checkpoint or, if the application has begun one first, waits briefly for that.
func (c *Copy) runCheckpoint(db *sql.DB) error {
	const step, longestStart, longestWait = 200 * time.Microsecond, 2 * time.Millisecond, 100 * time.Millisecond
	for waited := time.Duration(0); ; waited += step {
		var isTaken bool
		var frames int
		if err := db.QueryRow("PRAGMA wal_checkpoint(PASSIVE)").Scan(&isTaken, &frames, &frames); err != nil || !isTaken {
			return err
		}
		isCopying := c.indexField(backfillAttemptedOffset) > c.checkpointedFrames()
		if waited >= longestWait || (waited >= longestStart && !isCopying) {
			return nil
		}
		sleepInKernel(step)
	}
}

// ApplicationCheckpoints reports whether the application is in a checkpoint. In any mode but PASSIVE, that waits for a
// call of [Copy.AssistCheckpoint].
func (c *Copy) ApplicationCheckpoints() bool { return isLocked(c.index, checkpointLockOffset) }

// AssistCheckpoint gets out of the way of the application's checkpoint, if it is in one. That can take a few calls,
// between which the checkpoint must have longestBusySleep to continue. After an error, the copy can only be closed.
func (c *Copy) AssistCheckpoint(ctx context.Context) error {
	if !c.ApplicationCheckpoints() {
		return nil
	}
	return c.advance(func() error { return c.assistCheckpoint(ctx) })
}

func (c *Copy) assistCheckpoint(ctx context.Context) error {
	if err := c.limitPending(ctx); err != nil {
		return err
	}
	if _, err := c.catchUp(ctx); err != nil || !c.ApplicationCheckpoints() {
		return err
	}
	// A checkpoint waits for the lock of one group of readers, and does not notice if that group has caught up. Every
	// new reader can join the same group.
	return c.withoutReader(ctx, func() error {
		const step = 5 * time.Millisecond
		for paused := time.Duration(0); paused <= longestBusySleep+2*step && c.ApplicationCheckpoints(); paused += step {
			time.Sleep(step)
		}
		return nil
	})
}

// withoutReader ends the read transaction while it calls f, or does nothing if a checkpoint is copying frames.
//
// Meanwhile, the lock of the database protects the WAL: nothing more can be checkpointed, and all that has been is
// captured.
func (c *Copy) withoutReader(ctx context.Context, f func() error) error {
	if !setLock(c.index, sharedLock, databaseLockRange()) {
		return nil
	}
	defer setLock(c.index, noLock, allLocksRange())
	if err := c.verifyContent(); err != nil {
		return err
	}
	if _, err := c.reader.Exec("ROLLBACK"); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	for ctx.Err() == nil {
		_, err := c.reader.Exec(beginRead)
		if err == nil {
			return cmp.Or(c.capture(ctx), c.verifyContent())
		}
		if !isBusy(err) { // it is busy while another connection repairs the index
			return err
		}
		_, _ = c.reader.Exec("ROLLBACK")
	}
	return context.Cause(ctx)
}

// RunCheckpoints calls [Copy.LimitWAL] and [Copy.AssistCheckpoint] until done is ready or ctx ends. It is for a copy
// whose commits are not being uploaded yet.
func (c *Copy) RunCheckpoints(ctx context.Context, done <-chan struct{}) error {
	for assisted := time.Now(); ; {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(WatchInterval):
		}
		if _, err := c.LimitWAL(ctx); err != nil {
			return err
		}
		if time.Since(assisted) < 2*longestBusySleep {
			continue
		}
		if err := c.AssistCheckpoint(ctx); err != nil {
			return err
		}
		assisted = time.Now()
	}
}
