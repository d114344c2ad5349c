package tenantdb

import (
	"cmp"
	"context"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// Garbage is the stored objects that no retained version needs. An open database deletes its own when it is written to;
// see maintenance.go. This file has the daily cleanup for the tenants that are idle or not open.

// cleanupInterval is how often a process lists the whole store, at one request per 1,000 objects.
const cleanupInterval = 24 * time.Hour

// cleanupLoop runs cleanUp once per cleanupInterval. The first run is at a random time. If it were at the start,
// every deployment would list the store, and if it were after a full interval, processes that restart daily would
// never clean up.
func (m *Manager) cleanupLoop(ctx context.Context) {
	delay := 10*time.Minute + rand.N(cleanupInterval)
	for sleep(ctx, delay) {
		if err := m.cleanUp(ctx); err != nil && ctx.Err() == nil {
			m.config.Log.Warn("cannot delete all expired history", "error", err)
		}
		delay = cleanupInterval
	}
}

// cleanUp deletes old versions whose retention has ended, and uploads that arrived after their tenant was erased.
// It continues after a tenant fails, and returns the first error.
func (m *Manager) cleanUp(ctx context.Context) error {
	// The databases that are open here collect their own garbage, and only need to be woken.
	for _, d := range m.databases() {
		wakeup.Signal(d.maintenanceDue)
	}
	h, err := newHolder(m.config.Cluster)
	if err != nil {
		return err
	}
	defer h.Close()

	var firstErr error
	err = m.config.Store.listTenants(ctx, func(t tenant, files listing, oldestEpoch uint64) {
		// Queue the tenant for erasure if it still has objects of an epoch that was declared erased ("forgotten").
		m.forgotten.eraseIfForgotten(t.key(), oldestEpoch)
		if _, due := files.garbage(m.config.Clock.Wall(), m.config.Retention); due {
			err := m.collectIfFree(ctx, h, t)
			if firstErr == nil {
				firstErr = err
			}
		}
	})
	return cmp.Or(err, firstErr)
}

// listTenants visits each tenant with its files, and the oldest epoch among them.
//
// It makes one listing of the whole store, whose names are ordered by tenant and then by epoch. So a tenant's first
// object has its oldest epoch, and the tenant is complete when the next one begins.
func (s *Store) listTenants(ctx context.Context, visit func(t tenant, files listing, oldestEpoch uint64)) error {
	var (
		current     tenant
		files       listing
		oldestEpoch uint64
	)

	visitCurrent := func() {
		if oldestEpoch > 0 { // it is 0 before the first tenant
			visit(current, files, oldestEpoch)
		}
	}
	err := s.objects.List(ctx, dataDir, func(o objects.Object) {
		dir, epoch := parseName(o.Name)
		if epoch == 0 { // no proxy has stored this object
			return
		}
		if dir != current.dir {
			visitCurrent()
			current = tenant{s, strings.Clone(dir)}
			files = listing{}
			oldestEpoch = epoch
		}
		files.add(current, o)
	})
	if err == nil {
		visitCurrent()
	}
	return err
}

// collectIfFree deletes the garbage of a tenant that has no owner. It acquires the key for a moment, and follows the
// same rules as any owner: before it deletes anything, it stores a "marker" that names the current version. Later
// owners then continue from that version, even if an upload of an earlier owner arrives late.
func (m *Manager) collectIfFree(ctx context.Context, h *holder.Holder, t tenant) error {
	held, err := h.Acquire(ctx, t.key())
	if lease.CodeOf(err) == lease.CodeHeld {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = held.Release(ctx) }() // or it expires

	l, err := t.listForNewOwner(ctx, held)
	if err != nil {
		return err
	}
	if l.Epoch() == 0 { // the tenant has no objects, apart from forgotten ones
		return nil
	}
	// If the current version cannot be restored, delete nothing.
	if _, err := l.Chain(l.Head()); err != nil {
		return corruptError(err)
	}

	marker := t.marker(held, l.Head())
	if err := t.putMarker(ctx, marker); err != nil {
		return err
	}
	l.Markers = append(l.Markers, marker)
	garbage, _ := l.garbage(m.config.Clock.Wall(), m.config.Retention)
	return t.deleteGarbage(ctx, held, garbage)
}
