package tenantdb

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Barrier stands for the commits before a point in time, and passes when they are in the store. A response
// must wait for one, so that no client sees a commit that a crash could lose. The zero value has no commits.
type Barrier struct {
	database *Database
	upload   *upload // nil if the commits were already stored
}

// Barrier returns the barrier for all commits so far, and has them uploaded. It does not wait. [Database.Accept] must
// have succeeded.
func (d *Database) Barrier() Barrier {
	if err := d.copy.VerifyIndexed(); err != nil {
		d.fail(err)
	}
	return d.indexedBarrier()
}

// indexedBarrier ignores the commits that the WAL index lacks. It is for a close, which acknowledges nothing, and may
// follow a kill in the middle of a commit.
func (d *Database) indexedBarrier() Barrier {
	// If something has replaced the database's files, commits would go unnoticed. d.fail cancels the context
	// d.usable, so that requestUpload returns an upload that never completes.
	err := cmp.Or(d.copy.Verify(), d.link.verify())
	if err == nil && !d.copy.Used() {
		err = d.copy.RejectSiblings()
	}
	if err != nil {
		d.fail(err)
	}
	pending := d.requestUpload()
	return Barrier{database: d, upload: pending}
}

// poll starts the upload of commits that no response waits for, and the checkpoint that the application waits for.
func (d *Database) poll() {
	if !d.isStoring() {
		return
	}
	d.requestUpload()
	if d.copy.ApplicationCheckpoints() {
		d.checkpointDue.Store(true)
		wakeup.Signal(d.uploadDue)
	}
}

// requestUpload returns the upload that will store all commits so far, or nil if they are already stored.
//
// Uploads run one at a time, in [Database.uploadLoop]. The local copy has a "state" that changes with every commit,
// so comparing states shows whether an upload includes the latest commit.
func (d *Database) requestUpload() *upload {
	if d.lease.ForgottenAtEpoch() >= d.lease.Epoch() { // this owner has declared the tenant's data erased
		d.fail(errForgotten)
	}
	d.mu.Lock()
	defer d.mu.Unlock()

	state, err := d.copy.State()
	if err != nil {
		d.fail(err)
	}
	d.noteWALSize(state)
	switch {
	case d.usable.Err() != nil:
		return newUpload() // this upload never runs, so its barrier never passes
	case state == d.storedState:
		return nil
	case d.currentUpload != nil && state == d.currentUpload.state: // nothing was committed since it began
		return d.currentUpload
	default:
		wakeup.Signal(d.uploadDue)
		return d.nextUpload
	}
}

// Passed reports whether the commits are in the store.
func (b Barrier) Passed() bool {
	if b.upload == nil {
		return true
	}
	select {
	case <-b.upload.done:
		return true
	default:
		return false
	}
}

// Wait returns nil when the commits are in the store. The error is the cause of ctx, or [ErrNotStored].
//
// The caller must check the lease afterward. If the lease was lost meanwhile, the next owner may have restored the
// database without these commits.
func (b Barrier) Wait(ctx context.Context) error {
	if b.Passed() {
		return nil
	}
	config := &b.database.manager.config
	began := config.Clock.Monotonic()
	defer func() { config.Metrics.waits.Observe((config.Clock.Monotonic() - began).Seconds()) }()

	select {
	case <-b.upload.done:
		return nil
	case <-b.database.usable.Done():
		return fmt.Errorf("%w: %v", ErrNotStored, context.Cause(b.database.usable))
	case <-time.After(config.Timeout):
		return fmt.Errorf("%w within %v", ErrNotStored, config.Timeout)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
