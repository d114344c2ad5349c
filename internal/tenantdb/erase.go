package tenantdb

import (
	"context"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file erases the databases of forgotten tenants. To forget a key is to raise its forgotten floor in the
// cluster: all state of the epochs up to that floor counts as erased. Every process watches the floors, and
// deletes the objects of those epochs.

// forgotten holds the forgotten floors of a service's tenants. It is safe for concurrent use.
type forgotten struct {
	wake chan struct{} // signaled when unerased has grown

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

// eraseIfForgotten queues key for erasure if epoch, of which it may have objects, is forgotten.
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
		for {
			key := m.forgotten.pop()
			if key == "" || ctx.Err() != nil {
				break
			}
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

// erase deletes the forgotten objects of key. It reads the floor again, because the watch can be behind a
// retire or a restore that has removed it.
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
