package tenantdb

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// SQLite appends each changed page to its write-ahead log (WAL), as a "frame". A "checkpoint" moves the frames into the
// database file, so that the WAL can be reused.
//
// Ordinarily, a checkpoint follows an upload. But a batch can write tens of megabytes during one upload, and the store
// may be down. So a WAL that is too large also wakes a goroutine that never waits for the store.

const (
	// checkpointFrames is the growth of the WAL between checkpoints. It is SQLite's default.
	checkpointFrames = 1000
	// maxQuietWait is how long a checkpoint holds new requests back while it waits for those in progress.
	maxQuietWait = 250 * time.Millisecond

	// A request may begin a batch, which the next poll would find only after 100 MiB. So its WAL is looked at more often
	// during its first second. A longer request is more likely to be waiting, as a long poll is.
	lookInterval    = 50 * time.Millisecond
	looksPerRequest = 20
	// watchTime is how long a WAL that was too large is expected to grow fast again.
	watchTime = time.Second
)

// checkpoint lets SQLite reuse the WAL, and returns the state afterward. If requests keep that from succeeding, it waits
// for those in progress, holds new ones back, and tries again.
func (d *Database) checkpoint() (local.State, error) {
	complete, err := d.copy.Checkpoint(d.usable)
	if err == nil && !complete {
		ctx, cancel := context.WithTimeout(d.usable, maxQuietWait)
		defer cancel()
		if d.requests.Acquire(ctx, allRequests) == nil {
			defer d.requests.Release(allRequests)
			_, err = d.copy.Checkpoint(d.usable)
		}
	}
	if err != nil {
		return local.State{}, fmt.Errorf("checkpoint the local copy: %w", err)
	}
	return d.copy.State()
}

// noteWALSize wakes limitWALLoop if necessary.
func (d *Database) noteWALSize(state local.State) {
	if d.copy.NeedsLimit(state) {
		wakeup.Signal(d.overgrown)
	}
}

// limitWALLoop runs until the database is closed or has failed.
func (d *Database) limitWALLoop() {
	for wakeup.Await(d.usable, d.overgrown) {
		for last := time.Now(); time.Since(last) < watchTime; {
			overgrown, err := d.copy.LimitWAL(d.usable)
			if err != nil {
				d.failLocally(fmt.Errorf("checkpoint the local copy: %w", err))
				return
			}
			if overgrown {
				last = time.Now()
			}
			if !wakeup.Sleep(d.usable, local.WatchInterval) {
				return
			}
		}
	}
}

// watchRequestsLoop looks at the WALs of the databases with a request in progress. One loop serves all, so that a
// request needs neither a timer nor a system call.
func (m *Manager) watchRequestsLoop(ctx context.Context) {
	for wakeup.Await(ctx, m.requested) && wakeup.Sleep(ctx, lookInterval) {
		for _, d := range m.databases() {
			if d.inProgress.Load() == 0 || d.looks.Load() <= 0 || !d.isStoring() {
				continue
			}
			d.looks.Add(-1)
			wakeup.Signal(m.requested)
			if state, err := d.copy.State(); err == nil { // the request's barrier handles an error
				d.noteWALSize(state)
			}
		}
	}
}
