package faulty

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
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
)

// slowness is how much longer a write takes on a slow disk.
const slowness = 100 * time.Millisecond

// ErrMadeUp is how a write fails on a failing disk.
var ErrMadeUp = errors.New("input/output error (made up)")

// errReadOnly is how a write fails on a disk that takes none.
var errReadOnly = &fs.PathError{Op: "write", Path: "made up", Err: syscall.EROFS}

// Disk decides what becomes of the writes of a node's log, vote and snapshots. It is
// healthy until it is told otherwise. Safe for concurrent use. Make one with [NewDisk].
type Disk struct {
	// OnEvent hears of each snapshot, from any goroutine, and of this process's death. Set it
	// before Open; nil for nobody.
	OnEvent func(control.Event)
	// Die ends this process as kill -9 does. Set it before Open; nil for just that.
	Die func()

	mu      sync.Mutex
	state   faults.DiskState
	changed chan struct{} // closed when the state is another
}

// NewDisk returns a healthy disk.
func NewDisk() *Disk { return &Disk{changed: make(chan struct{})} }

// Set puts the disk into a state. Writes that hang go on then, if it is another.
func (d *Disk) Set(state faults.DiskState) error {
	known := []faults.DiskState{
		faults.DiskHealthy, faults.DiskFull, faults.DiskFailing, faults.DiskReadOnly, faults.DiskSlow, faults.DiskHanging, faults.DiskDeadly,
	}
	if !slices.Contains(known, state) && state.Delay() <= 0 {
		return fmt.Errorf("there is no state %q of a disk", state)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state = state
	close(d.changed)
	d.changed = make(chan struct{})
	return nil
}

func (d *Disk) current() (faults.DiskState, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state, d.changed
}

// Open opens the stores of a node on the disk.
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
		stores.Snapshots = snapshots{SnapshotStore: stores.Snapshots, logs: stores.Logs, faults: d}
	}
	return stores, err
}

// faultyBackend is what is between a node and its disk.
type faultyBackend struct {
	storage.Backend
	faults *Disk
}

func (m faultyBackend) Write(c storage.LogChange) error {
	for {
		state, changed := m.faults.current()
		switch state {
		case faults.DiskFailing:
			return ErrMadeUp
		case faults.DiskReadOnly:
			return errReadOnly
		case faults.DiskSlow:
			time.Sleep(slowness)
			return m.Backend.Write(c)
		case faults.DiskHanging:
			<-changed
		default: // a full disk is seen before anything is written, and votes still fit
			time.Sleep(state.Delay())
			return m.Backend.Write(c)
		}
	}
}
