package local

import (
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
	// maxWALBytes is the size at which a checkpoint takes the write lock, if the application commits without a pause.
	maxWALBytes = 256 << 20
	// longestBusySleep is the most that SQLite sleeps between two attempts at a lock.
	longestBusySleep = 100 * time.Millisecond
)

// Checkpoint copies the WAL to the database, and reports whether the next commit can restart it. That needs a moment
// in which the application has no transaction open. After an error, the copy can only be closed.
func (c *Copy) Checkpoint(ctx context.Context) (complete bool, err error) {
	began := c.captured
	complete, err = c.catchUp(ctx)
	complete = complete && !c.isWALInUse()
	overgrown := c.captured.walBytes() > c.maxWALBytes
	heldBackByReader := c.checkpointedFrames() < began.WALFrames()
	if err != nil || complete || !overgrown || heldBackByReader {
		return complete, err
	}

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
	for step := 0; step < checkpointSteps && !complete; step++ {
		checkpointed, err := c.checkpointAndRead(idle)
		if err != nil {
			return false, unlessBusy(err)
		}
		if err := c.capture(ctx); err != nil {
			return false, err
		}
		complete = checkpointed == c.captured.WALFrames()
		c.reader, idle = idle, c.reader
		if _, err := idle.Exec("ROLLBACK"); err != nil {
			return false, err
		}
	}
	return complete, nil
}

// checkpointAndRead returns how many frames were checkpointed before the read transaction of db began.
func (c *Copy) checkpointAndRead(db *sql.DB) (frames int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := db.Exec("PRAGMA wal_checkpoint(PASSIVE)"); err != nil {
		return 0, err
	}
	frames = c.checkpointedFrames()
	if _, err := db.Exec(beginRead); err != nil {
		return 0, err
	}
	return frames, c.noteCheckpointLocked()
}

// noteCheckpointLocked accepts the changes to the database file so far; see isOverwrittenLocked.
func (c *Copy) noteCheckpointLocked() error {
	info, err := c.database.Stat()
	if err == nil {
		c.files[c.Path()] = info
	}
	return err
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
	if _, err := c.catchUp(ctx); err != nil || !c.ApplicationCheckpoints() {
		return err
	}
	return c.pauseReader(ctx)
}

// pauseReader ends the read transaction for longestBusySleep.
//
// A checkpoint waits for the lock of one group of readers, and does not notice if that group has caught up. Every new
// reader can join the same group. Meanwhile, the lock of the database protects the WAL: nothing more can be
// checkpointed, and all that has been is captured.
func (c *Copy) pauseReader(ctx context.Context) error {
	unlock, locked := lockShared(c.index, databaseLockOffset)
	if !locked {
		return nil
	}
	defer unlock()
	c.mu.Lock()
	err := c.noteCheckpointLocked()
	c.mu.Unlock()
	if err != nil {
		return err
	}
	if _, err := c.reader.Exec("ROLLBACK"); err != nil {
		return err
	}
	const step = 5 * time.Millisecond
	for paused := time.Duration(0); paused <= longestBusySleep+2*step && c.ApplicationCheckpoints(); paused += step {
		time.Sleep(step)
	}
	for ctx.Err() == nil {
		_, err := c.reader.Exec(beginRead)
		if err == nil {
			return c.capture(ctx)
		}
		if !isBusy(err) { // it is busy while another connection repairs the index
			return err
		}
		_, _ = c.reader.Exec("ROLLBACK")
	}
	return context.Cause(ctx)
}

// AssistCheckpoints calls [Copy.AssistCheckpoint] until done is ready or ctx ends. It is for a copy whose
// commits are not being uploaded yet.
func (c *Copy) AssistCheckpoints(ctx context.Context, done <-chan struct{}) error {
	for {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(2 * longestBusySleep):
		}
		if err := c.AssistCheckpoint(ctx); err != nil {
			return err
		}
	}
}
