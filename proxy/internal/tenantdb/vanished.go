package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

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
	// auditRetryLimit is how long a listing is retried. It can be short, because it is repeated later.
	auditRetryLimit = 5 * time.Second
	// maxAuditWait is how long a key that stops waits for its audit, which then continues in the background.
	maxAuditWait = 2 * time.Second
)

// findVanished returns the files of a stored chain that the store lacks.
func (m *Manager) findVanished(ctx context.Context, t tenant, chain []catalog.File) ([]catalog.File, error) {
	if err := m.auditing.Acquire(ctx, 1); err != nil {
		return nil, context.Cause(ctx)
	}
	defer m.auditing.Release(1)
	ctx, cancel := context.WithTimeout(objects.WithRetryLimit(ctx, auditRetryLimit), max(m.config.Timeout, DefaultTimeout))
	defer cancel()
	l, err := t.listDir(ctx, catalog.Epoch{})
	if !chain[0].Version.Epoch.After(m.floor(t.key)) { // it was erased on purpose
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	_, broken := l.Chain(l.Head())
	if broken == nil && l.Head().Compare(chain[len(chain)-1].Version) > 0 { // the files may have been replaced
		return nil, nil
	}
	return l.lacks(chain), nil
}

// lacks returns the files that are not listed, or have another size.
func (l listing) lacks(files []catalog.File) []catalog.File {
	return slices.DeleteFunc(slices.Clone(files), func(f catalog.File) bool {
		return slices.ContainsFunc(l.Files, func(g catalog.File) bool { return f.Same(g) && f.Size == g.Size })
	})
}

// storeAgain uploads files that have vanished from the store, and are in dir.
func (m *Manager) storeAgain(ctx context.Context, t tenant, dir local.Dir, files []catalog.File) error {
	ctx = m.withRetryLimit(m.processors.Limit(ctx))
	for _, f := range files {
		m.config.Metrics.uploadFailures.Inc()
		m.config.Log.Error("an object has vanished from the store, so uploading it again; "+
			"check that no lifecycle rule expires objects", "key", t.key, "object", t.fileName(f))
		if err := t.store.confirmManifest(ctx); err != nil {
			return err
		}
		content, err := dir.OpenVerified(ctx, f)
		if err != nil {
			return err
		}
		if err := errors.Join(t.putFile(ctx, f, content), content.Close()); err != nil {
			return err
		}
	}
	return nil
}

// audit uploads the files of the open database that have vanished.
func (d *Database) audit(ctx context.Context) error {
	d.mu.Lock()
	chain := slices.Clone(d.chain)
	d.mu.Unlock()
	if len(chain) == 0 {
		return nil
	}
	vanished, err := d.manager.findVanished(ctx, d.tenant, chain)
	if err != nil {
		return err
	}
	return d.manager.storeAgain(ctx, d.tenant, d.copy.Dir, vanished)
}

// fillGap uploads the cached files without which the listed head cannot be restored, if they are enough for that.
func (d *Database) fillGap(ctx context.Context, dir local.Dir, cachedFiles []catalog.File) error {
	all := catalog.Catalog{Files: slices.Concat(d.objects.Files, d.objects.lacks(cachedFiles))}
	chain, err := all.Chain(d.objects.Head())
	if err != nil {
		return nil
	}
	return d.manager.storeAgain(ctx, d.tenant, dir, d.objects.lacks(chain))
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
		if err := m.auditClosed(t, files); err != nil {
			m.rescue(t, files, err)
		} else {
			then(files)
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

// auditClosed retries its listing for as long as the manager runs. After that, one failure ends all audits, because
// the process would otherwise wait for each of them in an outage.
func (m *Manager) auditClosed(t tenant, files cached) error {
	for {
		vanished, err := m.findVanished(m.disposals.listing, t, files.chain)
		if err == nil {
			return m.storeAgain(context.Background(), t, files.dir, vanished)
		}
		if m.running.Err() != nil {
			m.disposals.stopListing(err)
			return err
		}
		sleep(m.running, maintenanceRetryDelay)
	}
}

// rescue restores a database that the store may lack to a directory outside the workspace, and names it.
func (m *Manager) rescue(t tenant, files cached, cause error) {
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
	listing     context.Context
	stopListing context.CancelCauseFunc
}

// wait returns when all have ended. The error says whether a database had to be kept.
func (d *disposals) wait() error {
	d.tasks.Wait()
	d.stopListing(errClosed)
	if n := d.rescued.Load(); n > 0 {
		return fmt.Errorf("the store may lack %d databases; the log names their local copies", n)
	}
	return nil
}
