// Package faultydisk injects faults into a node's storage, for chaos and crash tests. The
// simulation has its own disk, because virtual time cannot pass while a goroutine waits for a mutex.
package faultydisk

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// slowness is how much longer a write takes on a slow disk.
const slowness = 100 * time.Millisecond

// ErrInjected is the write error of a failing disk.
var ErrInjected = errors.New("input/output error (injected)")

// errReadOnly is the write error of a read-only disk.
var errReadOnly = &fs.PathError{Op: "write", Path: "injected", Err: syscall.EROFS}

// Disk injects faults into writes of a node's log, vote and snapshots. It is safe for concurrent
// use. Create one with [New].
type Disk struct {
	// OnEvent, if not nil, receives the event of a kill, from any goroutine. Set it before
	// Open.
	OnEvent func(faults.Event)
	// Die, if not nil, replaces the SIGKILL that the process sends itself. Set it before Open.
	Die func()

	mu      sync.Mutex
	state   faults.DiskState
	changed chan struct{} // closed when the state changes
	failed  bool          // see Failed
}

// New returns a healthy disk.
func New() *Disk { return &Disk{changed: make(chan struct{})} }

// Set changes the disk's state. Blocked writes resume, unless it still hangs.
func (d *Disk) Set(state faults.DiskState) error {
	known := []faults.DiskState{
		faults.DiskHealthy,
		faults.DiskFull,
		faults.DiskFailing,
		faults.DiskReadOnly,
		faults.DiskSlow,
		faults.DiskHanging,
		faults.DiskDeadly,
	}
	isDelayed := state.Delay() > 0 // see faults.DiskDelayed
	if !slices.Contains(known, state) && !isDelayed {
		return fmt.Errorf("unknown disk state %q", state)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state = state
	close(d.changed)
	d.changed = make(chan struct{})
	return nil
}

// current returns the state, and a channel that is closed when it changes.
func (d *Disk) current() (faults.DiskState, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state, d.changed
}

// Failed reports whether a log write has failed or is about to.
func (d *Disk) Failed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failed
}

// beginWrite is like current, and records whether the state makes a log write fail.
func (d *Disk) beginWrite() (faults.DiskState, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state == faults.DiskFailing || d.state == faults.DiskReadOnly {
		d.failed = true
	}
	return d.state, d.changed
}

// Open is [storage.Open] with the disk's faults. It wraps the backend, which writes the log and the vote, and
// the snapshot store, and it replaces the query for free space.
func (d *Disk) Open(cfg storage.Config) (*storage.Stores, error) {
	wrap := cfg.Wrap
	cfg.Wrap = func(m storage.Backend) storage.Backend {
		if wrap != nil {
			m = wrap(m)
		}
		return faultyBackend{m, d}
	}
	cfg.Free = func(string) (uint64, error) {
		if state, _ := d.current(); state == faults.DiskFull {
			return 0, nil
		}
		return math.MaxInt64, nil
	}
	stores, err := storage.Open(cfg)
	if err == nil {
		stores.Snapshots = snapshots{SnapshotStore: stores.Snapshots, logs: stores.Logs, disk: d}
	}
	return stores, err
}

// faultyBackend applies a Disk's state to log writes.
type faultyBackend struct {
	storage.Backend
	disk *Disk
}

func (m faultyBackend) Write(c storage.LogChange) error {
	for {
		state, changed := m.disk.beginWrite()
		switch state {
		case faults.DiskFailing:
			return ErrInjected
		case faults.DiskReadOnly:
			return errReadOnly
		case faults.DiskSlow:
			time.Sleep(slowness)
			return m.Backend.Write(c)
		case faults.DiskHanging:
			<-changed // and then try again with the new state
		default:
			// This includes a full disk. The storage checks the free space itself before it appends entries,
			// and a small write, such as a vote, still fits.
			time.Sleep(state.Delay())
			return m.Backend.Write(c)
		}
	}
}
