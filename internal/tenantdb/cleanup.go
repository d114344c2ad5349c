package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
	"github.com/leasenode/leasenode/lease"
)

// cleanupInterval is how often a process lists the whole store, at one request per 1,000 objects.
const cleanupInterval = 24 * time.Hour

// forgotten holds the forgotten floors of a service's tenants. It is safe for concurrent use.
type forgotten struct {
	wake chan struct{}

	mu     sync.Mutex
	floors map[string]uint64 // by key
	// unerased is a stack of keys, so that a new forget does not wait while old ones are checked after a start.
	unerased []string
}

func (f *forgotten) setFloor(key string, floor uint64) (raised bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	raised = floor > f.floors[key]
	if floor == 0 {
		delete(f.floors, key)
	} else {
		f.floors[key] = floor
	}
	return raised
}

// eraseIfForgotten has a key erased if it may have an object of a forgotten epoch.
func (f *forgotten) eraseIfForgotten(key string, epoch uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if epoch <= f.floors[key] {
		f.unerased = append(f.unerased, key)
		wakeup.Signal(f.wake)
	}
}

// pop returns the next key to erase, or "".
func (f *forgotten) pop() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	last := len(f.unerased) - 1
	if last < 0 {
		return ""
	}
	key := f.unerased[last]
	f.unerased = f.unerased[:last]
	return key
}

// watchLoop follows the forgotten floors, including that of the store's record.
// Its first listing has those that were raised while no proxy ran.
func (m *Manager) watchLoop(ctx context.Context) {
	request := lease.WatchRequest{Prefix: m.config.Store.service + "/", Sync: true}
	for ctx.Err() == nil {
		for update, err := range m.config.Cluster.Watch(ctx, request) {
			if err != nil && ctx.Err() == nil {
				m.config.Log.Warn("cannot watch for forgotten keys", "error", err)
			}
			for _, r := range update.Records {
				m.noteFloor(r.Key, r.ForgottenAtEpoch)
			}
			for _, e := range update.Events {
				m.noteEvent(e)
			}
			if update.Synced || slices.ContainsFunc(update.Events, m.changesRecord) {
				wakeup.Signal(m.recordChanged)
			}
		}
		sleep(ctx, maintenanceRetryDelay)
	}
}

func (m *Manager) changesRecord(e lease.Event) bool {
	return (e.Kind == lease.Forgotten || e.Kind == lease.Retired) && e.Record.Key == m.config.Store.recordKey()
}

// checkStoreLoop stops the manager if its writes would be lost to the service.
func (m *Manager) checkStoreLoop(ctx context.Context) {
	for await(ctx, m.recordChanged) {
		err := m.config.Store.checkRecord(ctx, m.config.Cluster)
		if errors.Is(err, ErrWrongStore) {
			m.stop(err)
		} else if err != nil { // an outage proves nothing, and is a likely reason to change the store
			sleep(ctx, maxRetryDelay)
			wakeup.Signal(m.recordChanged)
		}
	}
}

func (m *Manager) noteEvent(e lease.Event) {
	switch e.Kind {
	case lease.Retired:
		m.noteFloor(e.Record.Key, 0)
	case lease.Forgotten:
		if d := m.database(e.Record.Key); d != nil && d.lease.Epoch() <= e.Record.ForgottenAtEpoch {
			d.fail(errForgotten) // sooner than its next renewal would
		}
		m.noteFloor(e.Record.Key, e.Record.ForgottenAtEpoch)
	}
}

func (m *Manager) noteFloor(key string, floor uint64) {
	if _, err := ServiceOf(key); err != nil {
		return
	}
	raised := m.forgotten.setFloor(key, floor)
	if raised {
		m.forgotten.eraseIfForgotten(key, floor)
	}
}

// eraseLoop deletes the objects of forgotten tenants. A key that fails does not delay the others.
func (m *Manager) eraseLoop(ctx context.Context) {
	for await(ctx, m.forgotten.wake) {
		var failed []string
		for key := m.forgotten.pop(); key != "" && ctx.Err() == nil; key = m.forgotten.pop() {
			if err := m.erase(ctx, key); err != nil && ctx.Err() == nil {
				m.config.Metrics.uploadFailures.Inc()
				m.config.Log.Warn("cannot erase a forgotten database yet", "key", key, "error", err)
				failed = append(failed, key)
			}
		}
		for _, key := range failed {
			m.forgotten.eraseIfForgotten(key, 1) // any epoch may be left, even the first
		}
		if failed != nil {
			sleep(ctx, maintenanceRetryDelay)
		}
	}
}

// erase reads the floor again, because the watch can be behind a retire or a restore that has removed it.
func (m *Manager) erase(ctx context.Context, key string) error {
	current, err := m.config.Cluster.Get(ctx, lease.GetRequest{Key: key})
	if err != nil {
		return err
	}
	erased, err := m.config.Store.tenant(key).erase(ctx, current.Record.ForgottenAtEpoch)
	if err == nil && erased > 0 {
		m.config.Log.Info("erased a forgotten database", "key", key, "objects", erased)
	}
	return err
}

// cleanupLoop begins at a random time, so it runs about once per interval however often processes restart.
func (m *Manager) cleanupLoop(ctx context.Context) {
	for delay := 10*time.Minute + rand.N(cleanupInterval); sleep(ctx, delay); delay = cleanupInterval {
		if err := m.cleanUp(ctx); err != nil && ctx.Err() == nil {
			m.config.Log.Warn("cannot delete all expired history", "error", err)
		}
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
			failure = cmp.Or(failure, m.collectIfFree(ctx, h, t))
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

// collectIfFree becomes the owner of a tenant for a moment, and follows the same rules as any other.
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
