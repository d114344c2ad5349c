package wal_test

import (
	"bytes"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

const sector = 512

// memFS is a simulated directory that tracks which data and names are durable.
type memFS struct {
	mu sync.Mutex
	// names holds the files that a process sees, and durable those as of the last Sync. changed lists
	// the directory operations since then.
	names, durable map[string]*memFile
	changed        []func(map[string]*memFile)
	// before is called, if set, with the lock held, before anything is changed.
	before func(op string)
	// fail returns the error of an operation.
	fail func(op string) error
	// free is the free space in bytes, -1 for no limit.
	free int64
	// count is how often each operation was done.
	count map[string]int
}

// memFile is a file of a memFS. written is the content that a process reads, and durable that as of the last
// Sync.
type memFile struct {
	owner            *memFS
	written, durable []byte
	closed           bool
	// After a failed sync, Linux keeps the data readable, but never writes it to the disk. To simulate that, a test
	// sets flushable to the content without that data. Later writes go to both written and flushable, and Sync makes
	// only flushable durable.
	flushable []byte
}

func newMemFS() *memFS {
	return &memFS{names: map[string]*memFile{}, durable: map[string]*memFile{}, free: -1, count: map[string]int{}}
}

// set changes how the disk behaves.
func (m *memFS) set(change func(*memFS)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(m)
}

// counted returns how often each operation was done.
func (m *memFS) counted() map[string]int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.count)
}

// crash returns the directory as a power failure can leave it, with any subset of the unsynced
// sectors and names. The caller holds the lock, or has the only reference.
func (m *memFS) crash(r *rand.Rand) *memFS {
	names := maps.Clone(m.durable)
	for _, change := range m.changed {
		if r.IntN(2) == 0 {
			change(names)
		}
	}
	survived := newMemFS()
	for name, f := range names {
		survived.put(name, f.crash(r))
	}
	return survived
}

// copied returns the directory as a process crash would leave it.
func (m *memFS) copied() *memFS {
	m.mu.Lock()
	defer m.mu.Unlock()
	survived := newMemFS()
	for name, f := range m.names {
		survived.put(name, slices.Clone(f.written))
	}
	return survived
}

// put adds a file that is already durable.
func (m *memFS) put(name string, content []byte) {
	f := &memFile{owner: m, written: slices.Clone(content), durable: slices.Clone(content)}
	m.names[name], m.durable[name] = f, f
}

// crash returns the content after a power failure. The new size and each unsynced sector survive at random.
func (f *memFile) crash(r *rand.Rand) []byte {
	survived := slices.Clone(f.durable)
	if bytes.Equal(survived, f.written) {
		return survived
	}
	if len(f.written) != len(survived) && r.IntN(2) == 0 {
		// The new size has survived: pad with zeros, or truncate.
		survived = append(survived, make([]byte, max(0, len(f.written)-len(survived)))...)[:len(f.written)]
	}
	for at := 0; at < min(len(survived), len(f.written)); at += sector {
		if end := min(at+sector, len(survived), len(f.written)); r.IntN(2) == 0 {
			copy(survived[at:end], f.written[at:end])
		}
	}
	return survived
}

// begin counts the operation op, and returns its injected error, if any. It always returns with the lock held, which
// the caller must release.
func (m *memFS) begin(op string) error {
	m.mu.Lock()
	m.count[op]++
	if m.before != nil {
		m.before(op)
	}
	if m.fail != nil {
		return m.fail(op)
	}
	return nil
}

// changeNames applies a change to the directory, and records it as not yet durable.
func (m *memFS) changeNames(change func(map[string]*memFile)) {
	change(m.names)
	m.changed = append(m.changed, change)
}

func (m *memFS) List() ([]string, error) {
	err := m.begin("list")
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.names)), err
}

func (m *memFS) Create(name string) (wal.File, error) {
	err := m.begin("create")
	defer m.mu.Unlock()
	if err != nil {
		return nil, err
	}
	f := &memFile{owner: m}
	m.changeNames(func(names map[string]*memFile) { names[name] = f })
	return f, nil
}

func (m *memFS) Open(name string) (wal.File, error) {
	err := m.begin("open")
	defer m.mu.Unlock()
	f, ok := m.names[name]
	if err == nil && !ok {
		err = fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	f.closed = false
	return f, nil
}

func (m *memFS) Rename(from, to string) error {
	err := m.begin("rename")
	defer m.mu.Unlock()
	if err != nil {
		return err
	}
	f := m.names[from]
	m.changeNames(func(names map[string]*memFile) {
		delete(names, from)
		names[to] = f
	})
	return nil
}

func (m *memFS) Remove(name string) error {
	err := m.begin("remove")
	defer m.mu.Unlock()
	f, ok := m.names[name]
	if err == nil && !ok {
		err = fs.ErrNotExist
	}
	if err != nil {
		return err
	}
	if m.free >= 0 {
		m.free += int64(len(f.written))
	}
	m.changeNames(func(names map[string]*memFile) { delete(names, name) })
	return nil
}

func (m *memFS) Sync() error {
	err := m.begin("sync names")
	defer m.mu.Unlock()
	if err == nil {
		m.durable = maps.Clone(m.names)
		m.changed = nil
	}
	return err
}

func (f *memFile) ReadAt(b []byte, at int64) (int, error) {
	err := f.owner.begin("read")
	defer f.owner.mu.Unlock()
	if f.closed {
		err = fs.ErrClosed
	}
	if err != nil {
		return 0, err
	}
	n := 0
	if at < int64(len(f.written)) {
		n = copy(b, f.written[at:])
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

func (f *memFile) WriteAt(b []byte, at int64) (int, error) {
	err := f.owner.begin("write")
	defer f.owner.mu.Unlock()
	if err != nil {
		return 0, err
	}
	if more := at + int64(len(b)) - int64(len(f.written)); more > 0 {
		if f.owner.free >= 0 {
			if more > f.owner.free {
				return 0, syscall.ENOSPC
			}
			f.owner.free -= more
		}
		f.written = append(f.written, make([]byte, more)...)
	}
	if f.flushable != nil {
		copy(f.flushable[at:], b)
	}
	return copy(f.written[at:], b), nil
}

func (f *memFile) Sync() error {
	err := f.owner.begin("sync")
	defer f.owner.mu.Unlock()
	if err == nil {
		f.durable = slices.Clone(f.written)
		copy(f.durable, f.flushable)
	}
	return err
}

func (f *memFile) Size() (int64, error) {
	err := f.owner.begin("size")
	defer f.owner.mu.Unlock()
	return int64(len(f.written)), err
}

func (f *memFile) Close() error {
	f.owner.mu.Lock()
	defer f.owner.mu.Unlock()
	f.closed = true
	return nil
}
