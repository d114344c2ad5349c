//go:build unix

package proxy_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// storeLatency is how long a call takes to reach the store.
const storeLatency = 5 * time.Millisecond

// memoryStore is the store of a simulated service.
type memoryStore struct {
	mu      sync.Mutex
	objects map[string]storedObject
}

type storedObject struct {
	content []byte
	time    time.Time
}

// list returns the objects under dir, ordered by name.
func (m *memoryStore) list(dir string) (found []objects.Object) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.objects)) {
		if o := m.objects[name]; strings.HasPrefix(name, dir+"/") {
			found = append(found, objects.Object{Name: name, Size: int64(len(o.content)), Time: o.time})
		}
	}
	return found
}

// storeCall is a call that has not yet reached the store.
type storeCall struct {
	text  string // the operation and its object, as in "put data/acme/..."
	apply func() // makes it take effect
}

// A storeFault decides whether and when a call takes effect, and what its caller is told.
type storeFault func(context.Context, storeCall) error

func reject(context.Context, storeCall) error { return objects.ErrUnavailable }

func loseResponse(_ context.Context, call storeCall) error {
	call.apply()
	return objects.ErrUnavailable
}

// faultyStore is one replica's connection to a [memoryStore]. It implements [objects.Store].
type faultyStore struct {
	*memoryStore
	injected []*injection // guarded by mu
}

type injection struct {
	prefix string
	fault  storeFault
	calls  int
}

// inject applies fault to the calls whose text has the prefix, unless a later injection matches them too. heal ends
// that, and returns how many calls were affected.
func (f *faultyStore) inject(prefix string, fault storeFault) (heal func() int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	added := &injection{prefix: prefix, fault: fault}
	f.injected = append(f.injected, added)
	return func() int {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.injected = slices.DeleteFunc(f.injected, func(i *injection) bool { return i == added })
		return added.calls
	}
}

func (f *faultyStore) takeFault(call storeCall) storeFault {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, i := range slices.Backward(f.injected) {
		if strings.HasPrefix(call.text, i.prefix) {
			i.calls++
			return i.fault
		}
	}
	return nil
}

func (f *faultyStore) call(ctx context.Context, text string, apply func()) error {
	if !sleep(ctx, storeLatency) {
		return context.Cause(ctx)
	}
	call := storeCall{text, apply}
	if fault := f.takeFault(call); fault != nil {
		return fault(ctx, call)
	}
	apply()
	return nil
}

func (f *faultyStore) Put(ctx context.Context, name string, source *io.SectionReader) error {
	content, err := io.ReadAll(source)
	if err != nil {
		return err
	}
	return f.call(ctx, "put "+name, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.objects[name] = storedObject{content, time.Now()}
	})
}

func (f *faultyStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	var (
		o     storedObject
		found bool
	)
	err := f.call(ctx, "get "+name, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		o, found = f.objects[name]
	})
	switch {
	case err != nil:
		return nil, err
	case found:
		return io.NopCloser(bytes.NewReader(o.content)), nil
	case name == objects.Manifest:
		return nil, objects.ErrMissingStore
	default:
		return nil, objects.ErrNotFound
	}
}

func (f *faultyStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	var found []objects.Object
	if err := f.call(ctx, "list "+dir, func() { found = f.list(dir) }); err != nil {
		return err
	}
	for _, o := range found {
		visit(o)
	}
	return nil
}

// Delete makes a call for each object, so that a fault can leave some of them.
func (f *faultyStore) Delete(ctx context.Context, names []string) error {
	for _, name := range names {
		err := f.call(ctx, "delete "+name, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			delete(f.objects, name)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (*faultyStore) LevelDir(level int) string { return fmt.Sprint(level) }

func (*faultyStore) Close() {}

// heldCalls are calls that are stuck on their way to the store.
type heldCalls struct {
	first    chan storeCall // receives the first of them
	released chan struct{}
	heal     func() int

	mu      sync.Mutex
	pending []storeCall
}

// hold keeps the calls with the prefix from the store until they are released.
func (f *faultyStore) hold(prefix string) *heldCalls {
	h := &heldCalls{first: make(chan storeCall, 1), released: make(chan struct{})}
	h.heal = f.inject(prefix, func(ctx context.Context, call storeCall) error {
		h.add(call)
		select {
		case <-h.released:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	return h
}

func (h *heldCalls) add(call storeCall) {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.released:
		call.apply()
	default:
		h.pending = append(h.pending, call)
		if len(h.pending) == 1 {
			h.first <- call
		}
	}
}

// release makes the calls take effect, even if their callers have given up. It returns their number, or 0 if they were
// already released.
func (h *heldCalls) release() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.released:
		return 0
	default:
	}
	h.heal()
	for _, call := range h.pending {
		call.apply()
	}
	close(h.released)
	return len(h.pending)
}

// landFirst is a fault for another replica, whose call is overtaken by the held ones.
func (h *heldCalls) landFirst(_ context.Context, call storeCall) error {
	h.release()
	call.apply()
	return nil
}
