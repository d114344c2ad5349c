package tenantdb

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/local"
)

const (
	// checkpointFrames is the growth of the WAL between checkpoints. It is SQLite's default.
	checkpointFrames = 1000
	// maxQuietWait is how long a checkpoint holds new requests back while it waits for those in progress.
	maxQuietWait = 250 * time.Millisecond
	allRequests  = math.MaxInt32

	minRetryDelay, maxRetryDelay = 50 * time.Millisecond, time.Second
)

// Database is the open database of one epoch. It is safe for concurrent use.
type Database struct {
	manager *Manager
	tenant  tenant
	lease   *holder.Lease
	copy    *local.Copy
	log     *slog.Logger

	// usable ends when no more commits will be stored. Its cause says why.
	usable context.Context
	fail   context.CancelCauseFunc
	// requests has a unit taken for each request at the application, or all of them for a checkpoint.
	requests                  *semaphore.Weighted
	uploadDue, maintenanceDue chan struct{}
	tasks                     sync.WaitGroup
	closeOnce                 sync.Once
	closeErr                  error

	mu      sync.Mutex
	stored  local.State    // every commit up to this state is in the store
	current *upload        // in progress, or the last
	next    *upload        // has not begun
	objects listing        // known to be in the store
	chain   []catalog.File // of this epoch's last upload; the copy has these files too
}

// upload stores all commits that precede its beginning.
type upload struct {
	state local.State // at its beginning
	done  chan struct{}
}

func newUpload() *upload { return &upload{done: make(chan struct{})} }

func newDatabase(m *Manager, held *holder.Lease) *Database {
	return &Database{
		manager: m, tenant: m.config.Store.tenant(held.Key()), lease: held,
		log:      m.config.Log.With("key", held.Key(), "epoch", held.Epoch()),
		requests: semaphore.NewWeighted(allRequests), next: newUpload(),
		uploadDue: make(chan struct{}, 1), maintenanceDue: make(chan struct{}, 1),
	}
}

func (d *Database) openCopy(dir local.Dir) (err error) {
	d.copy, err = local.Open(dir, d.lease.Epoch())
	if err != nil {
		return err
	}
	d.stored, err = d.copy.State()
	if err != nil {
		_ = d.copy.Close()
	}
	return err
}

func (d *Database) start() {
	d.usable, d.fail = context.WithCancelCause(d.manager.running)
	wakeup.Signal(d.maintenanceDue)
	d.tasks.Go(func() { d.fail(d.uploadLoop()) })
	d.tasks.Go(d.maintenanceLoop)
}

// Path returns the file that the application opens. No other epoch has the same.
func (d *Database) Path() string { return d.copy.Path() }

// Context ends if the database can store no more commits, as when the local disk is full or the key is
// forgotten. Its cause says why. The key then needs a new epoch, which starts from what is stored.
func (d *Database) Context() context.Context { return d.usable }

// BeginRequest waits for a checkpoint in progress. If it returns nil, the caller must call EndRequest when the
// application has responded. Checkpoints prefer the gaps between requests, because they take the write lock: an
// application that never had a second writer would not expect SQLITE_BUSY.
func (d *Database) BeginRequest(ctx context.Context) error {
	if err := context.Cause(d.usable); err != nil {
		return err
	}
	return d.requests.Acquire(ctx, 1)
}

// EndRequest ends what [Database.BeginRequest] began.
func (d *Database) EndRequest() { d.requests.Release(1) }

// Barrier stands for the commits before a point in time. The zero value has none.
type Barrier struct {
	database *Database
	upload   *upload // nil if they were already stored
}

// Barrier returns the barrier for all commits so far, and has them uploaded. It does not wait.
func (d *Database) Barrier() Barrier {
	if err := d.copy.Verify(); err != nil {
		d.fail(err)
	}
	return Barrier{d, d.pendingUpload()}
}

// pendingUpload returns the upload that stores the commits so far, or nil if they are stored.
func (d *Database) pendingUpload() *upload {
	if d.lease.ForgottenAtEpoch() >= d.lease.Epoch() {
		d.fail(errForgotten)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	state, err := d.copy.State()
	if err != nil {
		d.fail(err)
	}
	switch {
	case d.usable.Err() != nil:
		return newUpload() // which never happens
	case state == d.stored:
		return nil
	case d.current != nil && state == d.current.state:
		return d.current
	default:
		wakeup.Signal(d.uploadDue)
		return d.next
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

// Wait returns nil when the commits are in the store. They will be restored only if the lease is held after
// that. The error is the cause of ctx, or [ErrNotStored].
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

// uploadLoop runs one upload at a time, so all commits during one share the next. It retries errors of the
// store. An error of the local copy ends it, because commits may then have left the WAL unread.
func (d *Database) uploadLoop() error {
	checkpointed := 0 // the frames that the last checkpoint has left in the WAL
	for await(d.usable, d.uploadDue) {
		state, err := d.uploadCommits()
		checkpointed = min(checkpointed, state.WALFrames())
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

// checkpoint returns the frames that remain in the WAL.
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

// Close waits for a write transaction in progress until ctx ends, and stores the remaining commits. It then makes
// the application's connections fail, and deletes the local copy. It is idempotent.
//
// It logs and returns [ErrNotStored] if it has discarded commits. No [Barrier] has passed for those.
func (d *Database) Close(ctx context.Context) error {
	d.closeOnce.Do(func() { d.closeErr = d.close(ctx) })
	return d.closeErr
}

func (d *Database) close(ctx context.Context) error {
	m := d.manager
	defer m.remove(d)
	defer m.forgotten.eraseIfForgotten(d.lease.Key(), d.lease.Epoch()) // an upload may have followed the erasure
	if d.usable.Err() != nil {                                         // the failure has been reported
		d.discard()
		return nil
	}
	err := d.storeAndDiscard(ctx)
	if err != nil {
		d.log.Error("discarding commits that no response has acknowledged", "error", err)
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), m.config.Timeout)
	defer cancel()
	if err := d.markHead(ctx); err != nil {
		d.log.Warn("cannot mark the last upload; the next owner continues as after a crash", "error", err)
	}
	return nil
}

func (d *Database) storeAndDiscard(ctx context.Context) error {
	// All databases wait for a failing store at the same time, and only then for their turn.
	err := d.Barrier().Wait(context.Background())
	_ = d.manager.closing.Acquire(context.Background(), 1)
	defer d.manager.closing.Release(1)
	defer d.discard()
	if err != nil {
		return err
	}
	if err := d.copy.BlockWriters(ctx); err != nil {
		d.log.Warn("a write transaction has not finished before its key had to move, and will fail", "error", err)
	}
	return d.Barrier().Wait(context.Background())
}

func (d *Database) discard() {
	d.fail(errClosed)
	d.tasks.Wait()
	if err := d.copy.Close(); err != nil {
		d.log.Error("cannot discard the local copy", "error", err)
	}
}
