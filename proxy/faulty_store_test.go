//go:build unix

package proxy_test

import (
	"bytes"
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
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
			found = append(found, objects.Object{Name: name, Size: int64(len(o.content))})
		}
	}
	return found
}

// abbreviate shortens a name to KIND/KEY/..., where KIND is data, markers or alarms.
func abbreviate(name string) string {
	parts := strings.Split(name, "/")
	if len(parts) < 2 || !strings.HasPrefix(parts[1], "t-") {
		return name
	}
	kind := "data"
	if strings.Contains(name, "/epoch-") {
		kind = "markers"
	} else if parts[0] == "alarms" {
		kind = "alarms"
	}
	parts[0], parts[1] = kind, parts[1][len("t-"):strings.LastIndexByte(parts[1], '-')]
	return strings.Join(parts, "/")
}

// files returns the number of LTX files.
func (m *memoryStore) files() int {
	isOther := func(o objects.Object) bool { return !strings.HasSuffix(o.Name, ".ltx") }
	return len(slices.DeleteFunc(m.list("tenants"), isOther))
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

// call follows the retry policy, as a real store does.
func (f *faultyStore) call(ctx context.Context, operation, name string, apply func()) error {
	call := storeCall{operation + " " + abbreviate(name), apply}
	_, err := objects.Retry(ctx, 0, func(ctx context.Context, _ func()) (any, error) {
		if !wakeup.Sleep(ctx, storeLatency) {
			return nil, context.Cause(ctx)
		}
		if fault := f.takeFault(call); fault != nil {
			return nil, fault(ctx, call)
		}
		apply()
		return nil, nil
	})
	return err
}

func (f *faultyStore) Put(ctx context.Context, name string, source *io.SectionReader) error {
	content, err := io.ReadAll(source)
	if err != nil {
		return err
	}
	return f.call(ctx, "put", name, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.objects[name] = storedObject{content, time.Now()}
	})
}

// read returns what the latest attempt has seen. Attempts can overlap, and take effect after the call.
func read[T any](ctx context.Context, f *faultyStore, operation, name string, look func() T) (seen T, err error) {
	var latest atomic.Pointer[T]
	if err := f.call(ctx, operation, name, func() { latest.Store(new(look())) }); err != nil {
		return seen, err
	}
	return *latest.Load(), nil
}

func (f *faultyStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	o, err := read(ctx, f, "get", name, func() storedObject {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.objects[name]
	})
	switch {
	case err != nil:
		return nil, err
	case !o.time.IsZero():
		return io.ReadAll(io.NewSectionReader(bytes.NewReader(o.content), part.Offset, part.Length))
	case name == objects.Manifest:
		return nil, objects.ErrMissingStore
	default:
		return nil, objects.ErrNotFound
	}
}

func (f *faultyStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	found, err := read(ctx, f, "list", dir, func() []objects.Object { return f.list(dir) })
	for _, o := range found {
		visit(o)
	}
	return err
}

// Delete makes a call for each object, so that a fault can leave some of them.
func (f *faultyStore) Delete(ctx context.Context, names []string) error {
	for _, name := range names {
		err := f.call(ctx, "delete", name, func() {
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

func (*faultyStore) Location() string { return "memory" }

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

// release makes the calls take effect, even if their callers have given up. It returns their number without retries, or 0 if
// they were already released.
func (h *heldCalls) release() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.released:
		return 0
	default:
	}
	h.heal()
	distinct := map[string]bool{}
	for _, call := range h.pending {
		call.apply()
		distinct[call.text] = true
	}
	close(h.released)
	return len(distinct)
}

// landFirst is a fault for another replica, whose call is overtaken by the held ones.
func (h *heldCalls) landFirst(_ context.Context, call storeCall) error {
	h.release()
	call.apply()
	return nil
}
