package tenantdb

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/local"
)

// This file has the goroutine that copies the commits of an open database to the store. It also runs
// SQLite's checkpoints, which move commits from the write-ahead log (WAL) to the database file.

const (
	// checkpointFrames is the growth of the WAL between checkpoints. It is SQLite's default.
	checkpointFrames = 1000
	// maxQuietWait is how long a checkpoint holds new requests back while it waits for those in progress.
	maxQuietWait = 250 * time.Millisecond

	// The limits of the delay before a request to the store is retried.
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
)

// upload stores all commits that precede its beginning.
type upload struct {
	state local.State // at its beginning
	done  chan struct{}
}

func newUpload() *upload { return &upload{done: make(chan struct{})} }

// uploadLoop runs one upload at a time, so all commits during one share the next. It retries errors of the
// store. An error of the local copy ends it, because commits may then have left the WAL unread.
func (d *Database) uploadLoop() error {
	checkpointed := 0 // the frames that the last checkpoint has left in the WAL
	for await(d.usable, d.uploadDue) {
		state, err := d.uploadCommits()
		checkpointed = min(checkpointed, state.WALFrames()) // the WAL may have restarted since
		if err == nil && state.WALFrames() >= checkpointed+checkpointFrames {
			checkpointed, err = d.checkpoint()
		}
		if err != nil {
			d.reportFailure(err)
			return err
		}
	}
	return nil
}

// uploadCommits runs the next upload, and returns the state that it has stored.
func (d *Database) uploadCommits() (local.State, error) {
	u, err := d.beginUpload()
	if err != nil {
		return u.state, err
	}
	files, err := d.copy.Capture(d.usable)
	if err != nil {
		return u.state, fmt.Errorf("read the commits from the local copy: %w", err)
	}

	for _, f := range files {
		err := d.store(f)
		if err == nil && f.IsSnapshot() {
			err = d.retry(func() error { return d.markHead(d.usable) })
		}
		if err != nil {
			return u.state, err
		}
	}
	d.finishUpload(u, files)
	return u.state, nil
}

func (d *Database) beginUpload() (u *upload, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.current = d.next
	d.next = newUpload()
	d.current.state, err = d.copy.State()
	return d.current, err
}

func (d *Database) finishUpload(u *upload, files []catalog.File) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stored = u.state
	close(u.done)
	replacesEpoch := slices.ContainsFunc(files, catalog.File.IsSnapshot)
	if replacesEpoch || d.compactionLocked() != nil {
		wakeup.Signal(d.maintenanceDue)
	}
}

// store uploads a file of the copy. In the chain, it replaces the files that it includes.
func (d *Database) store(f catalog.File) error {
	if err := d.retry(func() error { return d.tenant.upload(d.usable, d.copy.Dir, f) }); err != nil {
		return err
	}
	f.Time = d.manager.config.Clock.Wall()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects.Files = append(d.objects.Files, f)
	d.chain = catalog.Insert(d.chain, f)
	return nil
}

// markHead stores a marker for the current version, unless this epoch has done so.
func (d *Database) markHead(ctx context.Context) error {
	d.mu.Lock()
	marker := d.tenant.marker(d.lease, d.objects.Head())
	marked := slices.Contains(d.objects.Markers, marker)
	d.mu.Unlock()
	if marked {
		return nil
	}
	if err := d.tenant.mark(ctx, marker); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects.Markers = append(d.objects.Markers, marker)
	return nil
}

// retry repeats a request to the store for as long as the database is usable. A name always gets the same
// content, so an earlier attempt that arrives late changes nothing.
func (d *Database) retry(put func() error) error {
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		err := put()
		if err == nil {
			return nil
		}
		d.reportFailure(err)
		if !sleep(d.usable, delay) {
			return err
		}
	}
}

func (d *Database) reportFailure(err error) {
	if d.usable.Err() == nil {
		d.manager.config.Metrics.uploadFailures.Inc()
		d.log.Warn("cannot store the database", "error", err)
	}
}

// checkpoint lets SQLite reuse the WAL, and returns the number of frames that remain in it.
func (d *Database) checkpoint() (frames int, err error) {
	ctx, cancel := context.WithTimeout(d.usable, maxQuietWait)
	defer cancel()
	// Without a gap between requests, it proceeds anyway, or the WAL would grow without limit.
	if err := d.requests.Acquire(ctx, allRequests); err == nil {
		defer d.requests.Release(allRequests)
	}
	if err := d.copy.Checkpoint(d.usable); err != nil {
		return 0, fmt.Errorf("checkpoint the local copy: %w", err)
	}
	state, err := d.copy.State()
	return state.WALFrames(), err
}
