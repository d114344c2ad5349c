package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// An object can vanish from the store, through a lifecycle rule or an operator's mistake. The local files of its chain
// are then the only copy. So an owner lists the store regularly, and before it deletes those files, and uploads what
// is missing. That needs no lease: a file gets the name and the content that it had before.

const (
	// auditInterval is the most time between two such listings of an open database.
	auditInterval = time.Hour
	// maxAudits limits the listings in progress, which must leave connections to the tenants that are served.
	maxAudits = 32
	// auditRetryLimit is how long a listing is retried, which is repeated later anyway. It is also how long a process
	// that exits waits for a store that lists nothing.
	auditRetryLimit = 5 * time.Second
	// maxAuditWait is how long a key that stops waits for its audit, which then continues in the background.
	maxAuditWait = 2 * time.Second
)

// checkReaches returns a [gapError] if the store has lost the end of a chain that it once had. A later epoch may have
// excluded that as a late upload, and the epochs up to floor are erased.
func (l listing) checkReaches(chain []catalog.File, floor catalog.Epoch) error {
	if len(chain) == 0 {
		return nil
	}
	last := chain[len(chain)-1].Version
	isReplaced := l.Epoch().After(last.Epoch) || !last.Epoch.After(floor)
	if isReplaced || l.Head().Compare(last) >= 0 {
		return nil
	}
	return gapError{catalog.MissingError(last)}
}

// listForAudit lists a tenant's directory, when it is that audit's turn.
func (m *Manager) listForAudit(ctx context.Context, t tenant) (listing, error) {
	if err := m.auditing.Acquire(ctx, 1); err != nil {
		return listing{}, context.Cause(ctx)
	}
	defer m.auditing.Release(1)
	return t.listDir(objects.WithRetryLimit(ctx, auditRetryLimit), catalog.Epoch{})
}

// lost returns the files of a chain that the store lacks, unless it can restore that version or a newer one.
func (l listing) lost(chain []catalog.File) []catalog.File {
	l.Files = slices.DeleteFunc(slices.Clone(l.Files), func(f catalog.File) bool {
		return slices.ContainsFunc(chain, func(g catalog.File) bool { return f.Same(g) && f.Size != g.Size })
	})
	if _, err := l.Chain(l.Head()); err == nil && l.Head().Compare(chain[len(chain)-1].Version) >= 0 {
		return nil
	}
	return l.lacks(chain)
}

// lacks returns the files that are not listed, or have another size.
func (l listing) lacks(files []catalog.File) []catalog.File {
	return slices.DeleteFunc(slices.Clone(files), func(f catalog.File) bool {
		return slices.ContainsFunc(l.Files, func(g catalog.File) bool { return f.Same(g) && f.Size == g.Size })
	})
}

// storeAgain uploads files that have vanished from the store, and are in dir. It returns errForgotten if they were
// erased.
func (m *Manager) storeAgain(ctx context.Context, t tenant, dir local.Dir, files []catalog.File) error {
	ctx = m.withRetryLimit(m.processors.Limit(ctx))
	for _, f := range files {
		if err := m.checkNotErased(ctx, t, f); err != nil {
			return err
		}
		m.config.Metrics.uploadFailures.Inc()
		m.config.Log.Error("an object has vanished from the store, so uploading it again; "+
			"check that no lifecycle rule expires objects", "key", t.key, "object", t.fileName(f))
		content, err := dir.OpenVerified(ctx, f)
		if err != nil {
			return err
		}
		err = errors.Join(t.putFile(ctx, f, content), content.Close())
		m.forgotten.requeue(t.key) // in case an erasure has overtaken the upload
		if err != nil {
			return err
		}
	}
	return nil
}

// checkNotErased asks the cluster, because the watch can be behind. A key without a record may have been erased before it
// was retired.
func (m *Manager) checkNotErased(ctx context.Context, t tenant, f catalog.File) error {
	ctx, cancel := context.WithTimeout(ctx, max(m.config.Timeout, DefaultTimeout))
	defer cancel()
	current, err := m.cluster().Get(ctx, lease.GetRequest{Key: t.key})
	if err := cmp.Or(err, t.store.checkBinding(ctx)); err != nil {
		return err
	}
	if current.Record.Epoch == 0 || !f.Version.Epoch.After(t.store.epoch(current.Record.ForgottenAtEpoch)) {
		return errForgotten
	}
	return nil
}

// audit uploads the files that the store has lost.
func (m *Manager) audit(ctx context.Context, t tenant, files cached) error {
	l, err := m.listForAudit(ctx, t)
	if err != nil {
		return err
	}
	return m.storeLost(ctx, t, l, files)
}

var errAbsent = errors.New("the store has none of the tenant's objects, and this copy may be out of date")

// storeLost uploads the files that l lacks. If that is empty, nothing shows which version was the last, and only its
// owner may recreate the tenant. An older copy would hide the loss of newer writes.
func (m *Manager) storeLost(ctx context.Context, t tenant, l listing, files cached) error {
	if l.Head().IsZero() && !files.isOwners {
		return cmp.Or(m.checkNotErased(ctx, t, files.chain[0]), errAbsent)
	}
	return m.storeAgain(ctx, t, files.dir, l.lost(files.chain))
}

// audit uploads every file of the open database that has vanished. Even if a spare stands in for one now, this owner
// would later delete that.
func (d *Database) audit(ctx context.Context) error {
	d.mu.Lock()
	chain := slices.Clone(d.chain)
	d.mu.Unlock()
	if len(chain) == 0 {
		return nil
	}
	l, err := d.manager.listForAudit(ctx, d.tenant)
	if err != nil || l.Epoch().After(d.epoch()) { // a later owner may have replaced them
		return err
	}
	return d.manager.storeAgain(ctx, d.tenant, d.copy.Dir, l.lacks(chain))
}

// dispose takes over the files of a database that has closed. Once the store is known to have them, it passes them to
// then. Otherwise it keeps the database in a file that outlasts the process.
//
// It works in the background. wait waits briefly for that, so that the next owner finds no gap. It does not wait if
// other databases have just closed too, so that a drain takes no longer.
func (m *Manager) dispose(t tenant, files cached, then func(cached)) (wait func()) {
	done := make(chan struct{})
	isAlone := m.disposals.pending.Add(1) == 1
	m.disposals.tasks.Go(func() {
		defer close(done)
		defer m.disposals.pending.Add(-1)
		switch err := m.auditClosed(t, files); {
		case err == nil:
			then(files)
		case errors.Is(err, errForgotten):
			files.remove()
		default:
			m.rescue(t, files, err)
		}
	})
	waitUntil := time.After(maxAuditWait)
	return func() {
		if isAlone {
			select {
			case <-done:
			case <-waitUntil:
			}
		}
	}
}

// auditClosed is [Manager.audit], but retries its listing for as long as the manager runs.
func (m *Manager) auditClosed(t tenant, files cached) error {
	for files.chain[0].Version.Epoch.After(m.floor(t.key)) {
		l, err := m.listForAudit(m.disposals.listing, t)
		if err == nil {
			wakeup.Signal(m.disposals.listed)
			return m.storeLost(context.Background(), t, l, files)
		}
		if m.running.Err() != nil {
			return err
		}
		sleep(m.running, maintenanceRetryDelay)
	}
	return errForgotten
}

// rescue restores a database that the store may lack to a directory outside the workspace, and names it.
func (m *Manager) rescue(t tenant, files cached, cause error) {
	_ = m.auditing.Acquire(context.Background(), 1)
	defer m.auditing.Release(1)
	m.disposals.rescued.Add(1)
	log := m.config.Log.With("key", t.key, "error", cause)
	path, err := files.dir.Rescue(m.config.TempDir, files.chain)
	if err != nil {
		log.Error("the store may lack the database, and its local copy cannot be restored", "path", path, "reason", err)
		return
	}
	log.Error(`the store may lack the database, so its local copy is kept; if the key no longer starts, `+
		`use "leasenode database import", and otherwise delete the copy`, "path", path)
}

// disposals are the calls of [Manager.dispose].
type disposals struct {
	tasks       sync.WaitGroup
	pending     atomic.Int64
	rescued     atomic.Int64
	listed      chan struct{} // signaled by each successful listing
	listing     context.Context
	stopListing context.CancelCauseFunc
}

// wait returns when all have ended. It ends their listings if none succeeds for a while. The error says whether a
// database had to be kept.
func (d *disposals) wait() error {
	var watchdog sync.WaitGroup
	watchdog.Go(func() {
		for {
			select {
			case <-d.listed:
			case <-d.listing.Done():
				return
			case <-time.After(auditRetryLimit):
				d.stopListing(objects.ErrUnavailable)
			}
		}
	})
	d.tasks.Wait()
	d.stopListing(errClosed)
	watchdog.Wait()
	if n := d.rescued.Load(); n > 0 {
		return fmt.Errorf("the store may lack %d databases; the log names their local copies", n)
	}
	return nil
}
