package tenantdb

import (
	"cmp"
	"context"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
	"github.com/leasenode/leasenode/lease"
)

// An open database deletes its garbage when it is written to; see maintenance.go. This file has the daily
// cleanup for the tenants that are idle or not open.

// cleanupInterval is how often a process lists the whole store, at one request per 1,000 objects.
const cleanupInterval = 24 * time.Hour

// cleanupLoop begins at a random time, so it runs about once per interval however often processes restart.
func (m *Manager) cleanupLoop(ctx context.Context) {
	delay := 10*time.Minute + rand.N(cleanupInterval)
	for sleep(ctx, delay) {
		if err := m.cleanUp(ctx); err != nil && ctx.Err() == nil {
			m.config.Log.Warn("cannot delete all expired history", "error", err)
		}
		delay = cleanupInterval
	}
}

// cleanUp deletes what no write or move would: the expired history of idle tenants, and late uploads of
// forgotten ones.
func (m *Manager) cleanUp(ctx context.Context) error {
	for _, d := range m.databases() {
		wakeup.Signal(d.maintenanceDue)
	}
	h, err := newHolder(m.config.Cluster)
	if err != nil {
		return err
	}
	defer h.Close()

	var failure error
	err = m.config.Store.listTenants(ctx, func(t tenant, files listing, oldest uint64) {
		m.forgotten.eraseIfForgotten(t.key(), oldest)
		if _, due := files.garbage(m.config.Clock.Wall(), m.config.Retention); due {
			err := m.collectIfFree(ctx, h, t)
			if failure == nil {
				failure = err
			}
		}
	})
	return cmp.Or(err, failure)
}

// listTenants visits each tenant with its files, and the oldest epoch among them.
func (s *Store) listTenants(ctx context.Context, visit func(t tenant, files listing, oldest uint64)) error {
	var (
		current tenant
		files   listing
		oldest  uint64
	)

	finish := func() {
		if oldest > 0 {
			visit(current, files, oldest)
		}
	}
	err := s.objects.List(ctx, dataDir, func(o objects.Object) {
		dir, epoch := parseName(o.Name)
		if epoch == 0 {
			return
		}
		if dir != current.dir {
			finish()
			current = tenant{s, strings.Clone(dir)}
			files = listing{}
			oldest = epoch
		}
		files.add(current, o)
	})
	if err == nil {
		finish()
	}
	return err
}

// collectIfFree deletes the garbage of a tenant that has no owner. It acquires the key for a moment, and
// follows the same rules as any owner: it marks the current version before it deletes anything.
func (m *Manager) collectIfFree(ctx context.Context, h *holder.Holder, t tenant) error {
	held, err := h.Acquire(ctx, t.key())
	if lease.CodeOf(err) == lease.CodeHeld {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = held.Release(ctx) }() // or it expires

	l, err := t.listFor(ctx, held)
	if err != nil || l.Epoch() == 0 {
		return err
	}
	if _, err := l.Chain(l.Head()); err != nil {
		return corruptError(err)
	}

	marker := t.marker(held, l.Head())
	if err := t.mark(ctx, marker); err != nil {
		return err
	}
	l.Markers = append(l.Markers, marker)
	garbage, _ := l.garbage(m.config.Clock.Wall(), m.config.Retention)
	return t.delete(ctx, held, garbage)
}
