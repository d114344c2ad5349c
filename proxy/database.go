package proxy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// maxCrashFlushTime is how long the keys of a crashed application wait for its unacknowledged commits to be stored.
const maxCrashFlushTime = time.Second

// maxStampTime is how long an exit waits to stamp the store.
const maxStampTime = 2 * time.Second

var errNoDatabase = errors.New("the database is unavailable")

// runWithDatabases is [proxy.run] with --sqlite.
func (p *proxy) runWithDatabases() error {
	store, err := tenantdb.OpenStore(p.serving, tenantdb.Location{URL: p.SQLite, Service: p.Service}, p.SQLiteTimeout)
	if err != nil {
		return err
	}
	defer store.Close()
	if !p.awaitStore(store) {
		return nil
	}
	p.databases, err = tenantdb.NewManager(tenantdb.Config{
		Store: store, Cluster: p.store, TempDir: os.TempDir(), Retention: p.SQLiteRetention, Timeout: p.SQLiteTimeout,
		Metrics: tenantdb.NewMetrics(p.metrics), Clock: p.system.clock, Log: p.Log,
	})
	if err != nil {
		return err
	}
	if limit := tenantdb.MaxOpen(); limit < p.MaxKeys {
		p.Log.Warn("lowering --capacity, because each database needs open files; raise their hard limit (ulimit -Hn) for more", "capacity", limit)
		p.MaxKeys = limit
	}
	if p.Command != nil {
		p.Command = p.flushingAtExit(p.Command)
	}
	p.Log.Info("storing the databases", "store", p.SQLite)
	unbind := context.AfterFunc(p.databases.Context(), func() { p.fail(context.Cause(p.databases.Context())) })
	err = p.run()
	unbind()
	if err := errors.Join(err, p.databases.Close()); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), maxStampTime)
	defer cancel()
	if err := store.Stamp(ctx, p.store); err != nil {
		p.Log.Warn("cannot stamp the store, so a copy from before this shutdown could pass for it", "error", err)
	}
	return nil
}

// awaitStore reports whether the store is that of the service. It waits out an outage, but not a mistake.
func (p *proxy) awaitStore(store *tenantdb.Store) bool {
	for p.serving.Err() == nil {
		err := store.Register(p.serving, p.store)
		_, fenced := errors.AsType[*lease.FencedError](err)
		clusterFailed := fenced || errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown)
		switch {
		case err == nil:
			return true
		case clusterFailed, errors.Is(err, tenantdb.ErrUnavailable):
			p.Log.Warn("waiting for the store", "error", err)
			await(p.serving, time.After(time.Second))
		default:
			p.fail(fmt.Errorf("--sqlite: %w", err))
		}
	}
	return false
}

// flushingAtExit makes a planned exit, which releases all keys, wait until what the application has saved is stored.
func (p *proxy) flushingAtExit(command func(Process) error) func(Process) error {
	return func(process Process) error {
		err := command(process)
		if process.Terminate.Err() != nil {
			err = errors.Join(err, p.databases.Flush(context.Background()))
		}
		return err
	}
}

// flushAfterCrash stores what the application has committed last, before its keys are released.
func (in *instance) flushAfterCrash(ctx context.Context) {
	if in.databases == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxCrashFlushTime)
	defer cancel()
	_ = in.databases.Flush(ctx) // each database logs what it discards
}

func (in *instance) openDatabase(ctx context.Context, l *holder.Lease, t *tenant) (err error) {
	if in.databases == nil {
		return nil
	}
	t.database, err = in.databases.Open(ctx, l)
	switch {
	case errors.Is(err, tenantdb.ErrCorrupt), errors.Is(err, tenantdb.ErrForeign):
		return tenantError{err}
	case err != nil:
		return fmt.Errorf("%w: %w", errNoDatabase, err)
	}
	t.header.Set(databaseHeader, t.database.Path())
	return nil
}

// tenantError is a failure to start that does not count against the replica, because any other would fail too.
type tenantError struct{ error }

func (e tenantError) Unwrap() []error { return []error{e.error, ondemand.ErrRefused} }

// closeDatabase waits for a transaction as a move waits for a request, unless ctx ends at a fence.
func (in *instance) closeDatabase(ctx context.Context, t *tenant) {
	if t.database == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, in.DrainTimeout)
	defer cancel()
	if err := t.database.Close(ctx); err != nil && in.state.load().Phase() >= core.Draining {
		in.discardedCommits.Store(true)
	}
}

// databaseFailure returns a context that ends if the tenant's database fails.
func (t *tenant) databaseFailure() context.Context {
	if t.database == nil {
		return context.Background()
	}
	return t.database.Context()
}
