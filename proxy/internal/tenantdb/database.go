package tenantdb

import (
	"context"
	"log/slog"
	"math"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// allRequests is the capacity of Database.requests.
const allRequests = math.MaxInt32

// Database is a tenant's database, open for one epoch of its lease. The application writes to a local copy at
// [Database.Path], and the commits are uploaded in the background; see upload.go. A [Barrier] waits for
// that. It is safe for concurrent use.
type Database struct {
	manager *Manager
	tenant  tenant
	lease   *holder.Lease
	copy    *local.Copy
	log     *slog.Logger

	wanted context.Context // ends at [Manager.Abandon]
	// The context d.usable ends when no more commits will be stored. d.fail(cause) ends it.
	usable context.Context
	fail   context.CancelCauseFunc
	// requests works like a read-write lock whose waits can time out. Each request to the application takes one
	// unit, and a checkpoint takes all of them; see [Database.BeginRequest].
	requests       *semaphore.Weighted
	uploadDue      chan struct{}  // wakes uploadLoop
	maintenanceDue chan struct{}  // wakes maintenanceLoop
	tasks          sync.WaitGroup // those two loops
	closeOnce      sync.Once
	closeErr       error

	mu            sync.Mutex
	storedState   local.State    // the state of the copy up to which every commit is in the store
	currentUpload *upload        // in progress, or the last
	nextUpload    *upload        // has not begun; barriers for newer commits wait for it
	objects       listing        // the tenant's files and markers that are known to be in the store
	chain         []catalog.File // the files needed to restore this epoch's last upload; also on disk, for compaction
}

func newDatabase(m *Manager, held *holder.Lease) *Database {
	return &Database{
		manager:        m,
		tenant:         m.config.Store.tenant(held.Key()),
		lease:          held,
		wanted:         m.untilNextAbandon(),
		log:            m.config.Log.With("key", held.Key(), "epoch", held.Epoch()),
		requests:       semaphore.NewWeighted(allRequests),
		nextUpload:     newUpload(),
		uploadDue:      make(chan struct{}, 1),
		maintenanceDue: make(chan struct{}, 1),
	}
}

// openCopy opens the database that has been restored to dir. All its content came from the store, so its first
// state counts as stored.
func (d *Database) openCopy(dir local.Dir) (err error) {
	d.copy, err = local.Open(dir, d.lease.Epoch())
	if err != nil {
		return err
	}
	d.storedState, err = d.copy.State()
	if err != nil {
		_ = d.copy.Close()
	}
	return err
}

func (d *Database) start() {
	d.usable, d.fail = context.WithCancelCause(d.wanted)
	wakeup.Signal(d.maintenanceDue)
	d.tasks.Go(func() {
		err := d.uploadLoop()
		d.failLocally(err)
	})
	d.tasks.Go(d.maintenanceLoop)
}

// Path returns the file that the application opens. No other epoch has the same.
func (d *Database) Path() string { return d.copy.Path() }

// Context ends if the database can store no more commits, as when the local disk is full or the key is
// forgotten. Its cause says why. The key then needs a new epoch, which starts from what is stored.
func (d *Database) Context() context.Context { return d.usable }

// BeginRequest waits for a checkpoint in progress. If it returns nil, the caller must call EndRequest when the
// application has responded.
//
// A checkpoint moves commits from SQLite's write-ahead log into the database file, for which this process takes the
// write lock. An application with a single connection does not expect to find its database locked, and may fail
// with SQLITE_BUSY. These two methods let checkpoints run in the gaps between requests.
func (d *Database) BeginRequest(ctx context.Context) error {
	return d.requests.Acquire(ctx, 1)
}

// EndRequest ends what [Database.BeginRequest] began.
func (d *Database) EndRequest() { d.requests.Release(1) }

// Close waits for a write transaction in progress until ctx ends, and stores the remaining commits. It then makes
// the application's connections fail, and deletes the local copy. It is idempotent.
//
// It logs and returns [ErrNotStored] if it has discarded commits. No [Barrier] has passed for those.
func (d *Database) Close(ctx context.Context) error {
	d.closeOnce.Do(func() {
		d.closeErr = d.manager.unlessAbandoned(d.wanted, func() error { return d.close(ctx) })
	})
	return d.closeErr
}

func (d *Database) close(ctx context.Context) error {
	m := d.manager
	defer m.remove(d)
	// Forgetting a key erases its objects, but an upload in progress can arrive afterward. So erase them again.
	defer m.forgotten.eraseIfForgotten(d.lease.Key(), d.lease.Epoch())

	if d.usable.Err() != nil { // the database has already failed, and can store nothing more
		d.discard()
		return nil
	}
	err := d.storeAndDiscard(ctx)
	if err != nil {
		d.log.Error("discarding commits that no response has acknowledged", "error", err)
		return err
	}

	ctx, cancel := context.WithTimeout(d.wanted, m.config.Timeout)
	defer cancel()
	// Mark the final version, so that the next owner notices if its files are missing.
	if err := d.markHead(ctx); err != nil {
		d.log.Warn("cannot mark the last upload; the next owner continues as after a crash", "error", err)
	}
	return nil
}

// storeAndDiscard stores the commits so far, locks out further writers, and stores what they have committed
// meanwhile. It discards the copy in any case.
func (d *Database) storeAndDiscard(ctx context.Context) error {
	// The semaphore manager.closing lets only a few databases close at once, so do the first wait outside it. If
	// the store is down, all databases then time out together, instead of one group after another.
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

// discard stops the background tasks, and deletes the local copy.
func (d *Database) discard() {
	d.fail(errClosed)
	d.tasks.Wait()
	if err := d.copy.Close(); err != nil {
		d.log.Error("cannot discard the local copy", "error", err)
	}
}
