package tenantdb

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

const (
	// checkBytes is the size of the object that [Manager.CheckStore] stores. It takes several packets.
	checkBytes = 4 << 10
	// heartbeatInterval is how long a manager may send the store nothing. It then reads the manifest, which is the
	// cheapest kind of request, so that an idle replica notices a fault.
	heartbeatInterval = 3 * time.Second
)

// watchedStore records how the calls to a store fare.
type watchedStore struct {
	objects.Store

	mu       sync.Mutex
	pending  map[*time.Time]struct{} // when each call in progress began
	latestAt time.Time
	failedAt time.Time
}

func (w *watchedStore) watch(ctx context.Context, call func() error) error {
	began := time.Now()
	w.mu.Lock()
	w.pending[&began] = struct{}{}
	w.latestAt = began
	w.mu.Unlock()

	err := call()

	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.pending, &began)
	if err != nil && ctx.Err() == nil && !errors.Is(err, objects.ErrNotFound) {
		w.failedAt = time.Now()
	}
	return err
}

func (w *watchedStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	return w.watch(ctx, func() error { return w.Store.Put(ctx, name, content) })
}

func (w *watchedStore) Get(ctx context.Context, name string) (content io.ReadCloser, err error) {
	err = w.watch(ctx, func() (err error) {
		content, err = w.Store.Get(ctx, name)
		return err
	})
	return content, err
}

func (w *watchedStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	return w.watch(ctx, func() error { return w.Store.List(ctx, dir, visit) })
}

func (w *watchedStore) idleFor() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.latestAt)
}

// DoubtsStore reports whether a call to the store has failed within the last period, or has been running for all of it.
func (m *Manager) DoubtsStore(period time.Duration) bool {
	w := m.config.Store.objects
	w.mu.Lock()
	defer w.mu.Unlock()
	for began := range w.pending {
		if time.Since(*began) >= period {
			return true
		}
	}
	return time.Since(w.failedAt) <= period
}

func (m *Manager) heartbeatLoop(ctx context.Context) {
	s := m.config.Store
	for sleep(ctx, heartbeatInterval-s.objects.idleFor()) {
		if s.objects.idleFor() >= heartbeatInterval {
			_ = s.checkManifest(ctx) // DoubtsStore reports a failure
		}
	}
}

// CheckStore makes each kind of request that a tenant needs.
func (m *Manager) CheckStore(ctx context.Context) error {
	store := m.config.Store.objects.Store // unwatched, or slow checks would be a reason for more
	var calls errgroup.Group
	calls.Go(func() error { return store.List(ctx, m.checkName+".none", func(objects.Object) {}) })
	calls.Go(func() error {
		content, err := store.Get(ctx, objects.Manifest)
		if err != nil {
			return err
		}
		defer content.Close()
		_, err = io.Copy(io.Discard, io.LimitReader(content, maxManifestBytes))
		return err
	})
	calls.Go(func() error {
		defer wakeup.Signal(m.checked)
		return store.Put(ctx, m.checkName, io.NewSectionReader(bytes.NewReader(make([]byte, checkBytes)), 0, checkBytes))
	})
	return calls.Wait()
}

// removeCheckLoop deletes the object of [Manager.CheckStore]. Tenants do not wait for deletions, so neither does a check.
func (m *Manager) removeCheckLoop(ctx context.Context) {
	for await(ctx, m.checked) {
		_ = m.config.Store.objects.Delete(ctx, []string{m.checkName})
	}
}
