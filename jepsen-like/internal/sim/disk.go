package sim

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// driveBackend applies a drive's faults to log writes.
type driveBackend struct {
	storage.Backend
	proc *process
	// appending describes the current write if it is an append. The drive's turn guards it.
	appending logAppend
}

// logAppend is a write of entries that the store has accepted.
type logAppend struct {
	entries []*raft.Log
	// delayed is set if a failpoint has given the followers time to store the entries first.
	delayed bool
}

// errInjected marks the storage errors that the simulation causes.
var errInjected = errors.New("injected fault")

func (m *driveBackend) Write(c storage.LogChange) error {
	m.proc.drive.hang()

	// Choose the two failpoints that apply to this kind of write.
	powerLoss, failure := powerLossInWrite, writeENOSPC
	switch {
	case m.appending.delayed:
		powerLoss, failure = powerLossAfterSend, failAfterSend
	case c.Delete != (storage.Range{}):
		failure = deleteENOSPC
	}

	m.proc.mayLosePower(powerLoss)
	if _, fires := m.proc.fires(failure); fires {
		return fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)
	}
	return m.proc.drive.commit(func() error {
		if !m.proc.drive.hasEnded() {
			m.proc.machine.synced.addEntries(m.appending.entries)
		}
		return m.Backend.Write(c)
	})
}

// drive is the disk of one process of a node. The files are real; the drive adds simulated delays and
// faults to their writes.
type drive struct {
	// fail kills the process after a failed write.
	fail func()

	mu        sync.Mutex
	random    *rand.Rand
	state     faults.DiskState
	changed   chan struct{} // closed, and replaced, when state changes
	turn      chan struct{} // held by the current writer
	ended     bool          // the process has exited, so nothing blocks
	fullUntil time.Time     // regardless of state

	// writing is held while the files of the log change.
	writing sync.Mutex
}

// A healthy disk takes from minWrite to maxWrite for a write, a slow one up to
// slowWrite more.
const (
	minWrite  = 100 * time.Microsecond
	maxWrite  = 2 * time.Millisecond
	slowWrite = 600 * time.Millisecond
)

func newDrive(seed uint64, state faults.DiskState) *drive {
	return &drive{
		random:  rand.New(rand.NewPCG(seed, 0x6469736b)),
		state:   state,
		changed: make(chan struct{}),
		turn:    make(chan struct{}, 1),
	}
}

func (d *drive) set(state faults.DiskState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return
	}
	d.state = state
	close(d.changed)
	d.changed = make(chan struct{})
}

func (d *drive) is(state faults.DiskState) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state == state
}

// end unblocks the writes of a dead process. They must find that it has ended, or they count as synced.
func (d *drive) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.ended {
		d.ended = true
		d.state = faults.DiskHealthy
		close(d.changed)
	}
}

// hasEnded reports whether the process has exited, so that the next one will not see a write.
func (d *drive) hasEnded() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ended
}

// use runs write with a simulated delay before and after it, so a crash can leave an unacknowledged
// write either durable or lost. Writers queue on a channel here, because waiting for the storage's
// own mutex would stop simulated time.
func (d *drive) use(write func() error) error {
	return d.useWithDelay(func(delay time.Duration) error {
		time.Sleep(delay)
		return write()
	})
}

// useWithDelay is like use, but leaves the first delay to write.
func (d *drive) useWithDelay(write func(delay time.Duration) error) error {
	d.turn <- struct{}{}
	defer func() { <-d.turn }()
	before, after := d.times()
	err := write(before)
	time.Sleep(after)
	return err
}

// times draws the delays before and after a write becomes durable.
func (d *drive) times() (before, after time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return 0, 0
	}
	most := maxWrite
	if d.state == faults.DiskSlow {
		most += slowWrite
	}
	all := d.state.Delay() + minWrite + time.Duration(d.random.Int64N(int64(most-minWrite)))
	before = time.Duration(d.random.Int64N(int64(all)))
	return before, all - before
}

// hang waits for as long as the drive hangs.
func (d *drive) hang() {
	for {
		d.mu.Lock()
		changed, hangs := d.changed, d.state == faults.DiskHanging
		d.mu.Unlock()
		if !hangs {
			return
		}
		<-changed
	}
}

// commit runs write. On a failing disk, the process is killed just before or after it.
func (d *drive) commit(write func() error) error {
	d.mu.Lock()
	failing := d.state == faults.DiskFailing && !d.ended
	late := failing && d.random.IntN(2) == 0
	d.mu.Unlock()
	if failing && !late {
		d.fail()
	}
	d.writing.Lock()
	err := write()
	d.writing.Unlock()
	if late {
		d.fail()
	}
	return err
}

// free returns the free space. It is too small for a spare file, which would only slow the
// simulation down.
func (d *drive) free(string) (uint64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if (d.state == faults.DiskFull || time.Now().Before(d.fullUntil)) && !d.ended {
		return freeWhenFull, nil
	}
	return freeWhenHealthy, nil
}

// fillFor makes the disk full for that long.
func (d *drive) fillFor(length time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fullUntil = time.Now().Add(length)
}

// The free space of a drive, in bytes. A node considers its disk full below reserve.
const (
	freeWhenFull    = 3 << 20
	reserve         = 4 << 20
	freeWhenHealthy = 14 << 20
)

// copyTo copies the durable files to the directory of the node's next process. It omits the state
// file, which is a cache.
func (d *drive) copyTo(from, to string) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	files, err := storage.LogFiles(from)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // not created yet
		return err
	}

	for _, name := range append(files, peer.IdentityFile) {
		if err := copyFile(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	snapshots := filepath.Join(from, "snapshots")
	return filepath.WalkDir(snapshots, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed meanwhile, or there are none
		}
		if err != nil || entry.IsDir() {
			return err
		}
		return copyFile(path, filepath.Join(to, "snapshots", strings.TrimPrefix(path, snapshots)))
	})
}

// copyFile copies a file if it exists, and creates its parent directory.
func copyFile(from, to string) error {
	data, err := os.ReadFile(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.WriteFile(to, data, 0o600)
}
