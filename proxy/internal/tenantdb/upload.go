package tenantdb

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file has the goroutine that copies the commits of an open database to the store.
//
// An HTTP response whose commits are not stored yet wakes the goroutine, and waits for d.nextUpload. The goroutine
// then:
//
//  1. Makes d.nextUpload the current upload. Responses with later commits wait for a new d.nextUpload.
//  2. Writes the new commits to LTX files, Litestream's format for changed pages, and stores those files.
//  3. Wakes the responses that wait for the current upload.
//
// It runs until the context d.usable ends, when the database is closed or has failed.
//
// SQLite appends each changed page to its write-ahead log (WAL), as a "frame". To keep the WAL small, the goroutine
// also runs "checkpoints", which move the frames into the database file.

const (
	// checkpointFrames is the growth of the WAL between checkpoints. It is SQLite's default.
	checkpointFrames = 1000
	// maxQuietWait is how long a checkpoint holds new requests back while it waits for those in progress.
	maxQuietWait = 250 * time.Millisecond

	// The limits of the delay before a request to the store is retried.
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
	// warningInterval is how often a recurring failure is logged, so that an outage does not flood the log.
	warningInterval = time.Minute
)

// upload is one pass through those steps. It stores all commits that were made before it began.
type upload struct {
	state local.State   // identifies the copy's latest commit when the upload began
	done  chan struct{} // closed when the commits are stored
}

func newUpload() *upload { return &upload{done: make(chan struct{})} }

// uploadLoop runs one upload at a time. All commits that are made during one upload go into the next.
//
// Errors of the store are retried. An error of the local copy ends the loop, because SQLite may then have reused a
// part of the WAL that was not yet read, and later uploads would lack those commits.
func (d *Database) uploadLoop() error {
	var checkpoints checkpointSchedule
	for await(d.usable, d.uploadDue) {
		state, err := d.uploadCommits()
		checkpoints.observe(state.WALFrames())
		if err == nil && checkpoints.isDue(state.WALFrames()) {
			checkpoints.leftoverFrames, err = d.checkpoint()
		}
		if err != nil {
			d.reportFailure(err, &rate.Sometimes{First: 1})
			return err
		}
	}
	return nil
}

// checkpointSchedule decides when the WAL has grown enough for a checkpoint.
//
// A checkpoint cannot empty the WAL while the application has a transaction open. If it leaves 1,200 frames, the next
// is due at 2,200. With a fixed threshold, every upload would try again.
type checkpointSchedule struct{ leftoverFrames int }

// observe forgets the leftover frames if the WAL has restarted since the last checkpoint.
func (s *checkpointSchedule) observe(walFrames int) {
	s.leftoverFrames = min(s.leftoverFrames, walFrames)
}

func (s *checkpointSchedule) isDue(walFrames int) bool {
	return walFrames >= s.leftoverFrames+checkpointFrames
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
		if err := d.storeCaptured(f); err != nil {
			return u.state, err
		}
	}
	d.finishUpload(u, files)
	return u.state, nil
}

// storeCaptured stores a file with new commits.
//
// The epoch's first file is a snapshot, with all pages. A marker then records that it has existed. If the epoch's files
// are ever lost, the next owner thus fails, instead of silently restoring an older version.
func (d *Database) storeCaptured(f catalog.File) error {
	if err := d.storeFile(f); err != nil {
		return err
	}
	if !f.IsSnapshot() {
		return nil
	}
	return d.retry(func() error { return d.markHead(d.usable) })
}

func (d *Database) beginUpload() (u *upload, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.currentUpload = d.nextUpload
	d.nextUpload = newUpload()
	d.currentUpload.state, err = d.copy.State()
	return d.currentUpload, err
}

// finishUpload wakes those who wait for u. It also wakes the maintenance goroutine if there are enough files to
// merge, or if a snapshot may have made the files of earlier epochs unnecessary.
func (d *Database) finishUpload(u *upload, files []catalog.File) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.storedState = u.state
	close(u.done)
	hasSnapshot := slices.ContainsFunc(files, catalog.File.IsSnapshot)
	if hasSnapshot || d.compactionLocked() != nil {
		wakeup.Signal(d.maintenanceDue)
	}
}

// storeFile uploads a local LTX file, and adds it to two lists:
//
//   - d.objects has everything that is in the store.
//   - d.chain has only the files that are needed to restore the current version. If f was merged from several files, it
//     replaces them there.
func (d *Database) storeFile(f catalog.File) error {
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

// markHead stores a [catalog.Marker], which tells later owners that the current version has existed. It does nothing if
// this epoch has already marked that version.
func (d *Database) markHead(ctx context.Context) error {
	d.mu.Lock()
	marker := d.tenant.marker(d.lease, d.objects.Head())
	marked := slices.Contains(d.objects.Markers, marker)
	d.mu.Unlock()
	if marked {
		return nil
	}
	if err := d.tenant.putMarker(ctx, marker); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects.Markers = append(d.objects.Markers, marker)
	return nil
}

// retry repeats a request to the store for as long as the database is usable. Every attempt writes the same
// content to the same name, so an earlier attempt that arrives late changes nothing.
func (d *Database) retry(put func() error) error {
	warnings := rate.Sometimes{Interval: warningInterval}
	delay := minRetryDelay
	for failures := 0; ; failures++ {
		err := put()
		if err == nil {
			if failures > 0 {
				d.log.Info("uploads of the database have resumed", "failed_attempts", failures)
			}
			return nil
		}
		d.reportFailure(err, &warnings)
		if !sleep(d.usable, delay) {
			return err
		}
		delay = min(2*delay, maxRetryDelay)
	}
}

// reportFailure counts err, and logs it if the caller's limit on warnings allows.
func (d *Database) reportFailure(err error, warnings *rate.Sometimes) {
	if d.usable.Err() == nil {
		d.manager.config.Metrics.uploadFailures.Inc()
		warnings.Do(func() { d.log.Warn("cannot store the database", "error", err) })
	}
}

// checkpoint lets SQLite reuse the WAL, and returns the number of frames that remain in it.
func (d *Database) checkpoint() (frames int, err error) {
	ctx, cancel := context.WithTimeout(d.usable, maxQuietWait)
	defer cancel()
	// A checkpoint takes the write lock, which could fail a request with SQLITE_BUSY. So wait until the application
	// has no request, and hold new ones back. After maxQuietWait, proceed anyway, or the WAL would grow without
	// limit.
	if err := d.requests.Acquire(ctx, allRequests); err == nil {
		defer d.requests.Release(allRequests)
	}
	if err := d.copy.Checkpoint(d.usable); err != nil {
		return 0, fmt.Errorf("checkpoint the local copy: %w", err)
	}
	state, err := d.copy.State()
	return state.WALFrames(), err
}
