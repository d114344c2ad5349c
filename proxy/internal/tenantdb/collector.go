package tenantdb

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// Garbage is the objects of a tenant's directory that neither the current version nor the archive needs. This file
// decides when to delete it. Its files wait until they are worth a log, and are deleted only after that is stored.

const (
	// minGarbageFiles is how many are worth the two uploads of a log.
	minGarbageFiles = 128
	// minGarbageBytes is worth them too, together with twice the size of the current version.
	minGarbageBytes = 1 << 20
	// Past maxGarbageFiles, they are deleted even if the archive cannot be stored, so that a start lists one page.
	maxGarbageFiles = 640
	// minGarbageMarkers is how many unneeded markers must pile up before a delete request is sent for markers alone. Each
	// change of owner leaves one.
	minGarbageMarkers = 16

	// A directory gets no logs while less than minFreeForLogs of its volume is free. Below minFreeWithLogs, it also loses
	// those that it has.
	minFreeForLogs  = 0.10
	minFreeWithLogs = 0.05
)

// These are the values of the label "reason" of the metric of dropped history.
const (
	droppedForLimit  = "limit"
	droppedForSpace  = "space"
	droppedForDamage = "damage"
	droppedForError  = "error"
)

// collector deletes the garbage of a tenant for one epoch. It is not safe for concurrent use.
type collector struct {
	tenant
	manager *Manager
	held    *holder.Lease
	nearby  local.Dir // see [archiver]
	log     *slog.Logger

	listed   bool           // most epochs never need the archive
	archive  archiveListing // folded
	warnings rate.Sometimes
}

func (m *Manager) newCollector(held *holder.Lease, nearby local.Dir) *collector {
	return &collector{
		tenant: m.config.Store.tenant(held.Key()), manager: m, held: held, nearby: nearby,
		log: m.config.Log.With("key", held.Key()), warnings: rate.Sometimes{Interval: time.Hour},
	}
}

func (c *Config) limits() catalog.Limits {
	return catalog.Limits{Retention: c.Retention, Bytes: c.HistoryBytes, KeepsLongestRuns: c.HasFixedKey}
}

// garbage returns what is left of l without the versions that are kept.
func (c *Config) garbage(l catalog.Catalog, kept []catalog.Version) catalog.Catalog {
	return l.Garbage(catalog.Needs{Versions: kept, Spare: c.Retention > 0})
}

// collectIfDue is like collect, but leaves what is not worth a request.
func (c *collector) collectIfDue(ctx context.Context, l listing) (deleted listing, err error) {
	due := c.isDue(l)
	if due && !c.listed && c.manager.config.Retention > 0 {
		if err := c.listArchive(ctx); err != nil && !c.isOverdue(l) {
			return listing{}, err
		}
		due = c.isDue(l)
	}
	if due {
		return c.archiveAndDelete(ctx, l)
	}
	if len(l.tempFiles) == 0 && len(l.Markers) < minGarbageMarkers {
		return listing{}, nil
	}
	garbage := listing{Catalog: l.Garbage(catalog.Needs{AllFiles: true}), tempFiles: l.tempFiles}
	if len(garbage.tempFiles) == 0 && len(garbage.Markers) < minGarbageMarkers {
		return listing{}, nil
	}
	return c.deleteListed(ctx, garbage)
}

// collect updates the archive, and deletes the garbage. Every object in l must be stored. It returns what it has deleted
// of those, which it can also do together with an error.
func (c *collector) collect(ctx context.Context, l listing) (deleted listing, err error) {
	listErr := c.listArchive(ctx) // again, because it may have objects that have arrived late
	if listErr != nil && c.manager.config.Retention > 0 {
		return listing{}, listErr
	}
	deleted, err = c.archiveAndDelete(ctx, l)
	return deleted, cmp.Or(listErr, err)
}

func (c *collector) listArchive(ctx context.Context) error {
	l, err := c.tenant.listArchive(ctx, c.store.epoch(c.held.ForgottenAtEpoch()))
	if err == nil {
		l.entries = l.entries.Folded()
		c.archive, c.listed = l, true
	}
	return err
}

// isDue counts the files of the bases as garbage until the archive is listed.
func (c *collector) isDue(l listing) bool {
	config := &c.manager.config
	files := config.garbage(l.Catalog, c.archive.entries.Kept()).Files
	if len(files) == 0 || config.Retention == 0 {
		return len(files) > 0
	}
	chain, _ := l.Chain(l.Head())
	hasWritten := l.Head().Epoch == c.store.epoch(c.held.Epoch()) // or each start would list the archive
	return (hasWritten && len(files) >= minGarbageFiles) || catalog.Bytes(files) > 2*catalog.Bytes(chain)+minGarbageBytes
}

// isOverdue reports whether the garbage must go even without a log.
func (c *collector) isOverdue(l listing) bool {
	config := &c.manager.config
	files := config.garbage(l.Catalog, c.archive.entries.Kept()).Files
	chain, _ := l.Chain(l.Head())
	return len(files) > maxGarbageFiles || catalog.Bytes(files) > 4*catalog.Bytes(chain)+max(config.HistoryBytes, minGarbageBytes)
}

func (c *collector) archiveAndDelete(ctx context.Context, l listing) (deleted listing, err error) {
	config := &c.manager.config
	a := archiver{
		tenant: c.tenant, manager: c.manager, catalog: l.Catalog, archive: c.archive.entries,
		limits: config.limits(), nearby: c.nearby,
	}
	var archiveErr error
	switch {
	case c.listed:
		archiveErr = c.updateArchive(ctx, &a)
	case config.Retention > 0:
		archiveErr = errArchiveUnlisted
	}
	if archiveErr != nil {
		if ctx.Err() != nil || !c.isOverdue(l) {
			return listing{}, archiveErr
		}
		// The versions that the sketch keeps stay in the directory, where a later archiver finds them.
		a.isSketch, a.limits.NoLogs = true, true
		if err := a.update(ctx); err != nil {
			return listing{}, err
		}
		// A sketch without a listing knows no bases, and may have waited out the outage that has failed the listing.
		if !c.listed && c.listArchive(ctx) == nil {
			return c.collectIfDue(ctx, l)
		}
		c.noteDropped(droppedForError, "error", archiveErr)
	}
	for _, err := range a.damage {
		c.noteDropped(droppedForDamage, "error", err)
	}

	kept := slices.Concat(c.archive.entries.Kept(), a.archive.Kept())
	garbage := listing{Catalog: config.garbage(a.catalog, kept), tempFiles: l.tempFiles}
	deleted, err = c.deleteListed(ctx, garbage)
	if err != nil {
		return listing{}, err
	}
	return deleted, archiveErr
}

func (c *collector) updateArchive(ctx context.Context, a *archiver) error {
	if err := c.held.Renew(ctx); err != nil {
		return err
	}
	if err := c.store.confirmManifest(ctx); err != nil {
		return err
	}
	if err := c.deleteEntries(ctx, nil, c.archive.tempFiles...); err != nil {
		return err
	}
	c.archive.tempFiles = nil

	reason := droppedForLimit
	if free := c.store.freeShare(ctx); free < minFreeForLogs {
		a.limits.NoLogs, reason = true, droppedForSpace
		if free < minFreeWithLogs {
			a.limits.Bytes = 0
		}
	}
	err := a.update(ctx)
	c.archive.entries = a.archive.Folded()
	c.log.Debug("updated the history of the database", "entries", len(a.archive), "bytes", a.archive.Bytes())
	if a.dropped {
		c.noteDropped(reason)
	}
	return err
}

func (c *collector) noteDropped(reason string, details ...any) {
	c.manager.config.Metrics.droppedHistory.WithLabelValues(reason).Inc()
	c.warnings.Do(func() {
		c.log.Warn("dropping earlier versions before their retention has ended, so exports of some times will not be exact",
			append([]any{"reason", reason}, details...)...)
	})
}

func (c *collector) deleteListed(ctx context.Context, garbage listing) (deleted listing, err error) {
	if garbage.IsEmpty() && len(garbage.tempFiles) == 0 {
		return listing{}, nil
	}
	if err := c.deleteGarbage(ctx, c.held, garbage); err != nil {
		return listing{}, err
	}
	return garbage, nil
}
