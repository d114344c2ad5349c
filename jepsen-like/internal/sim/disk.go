package sim

import (
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file simulates a node's disk. The files are real, and a write to the Raft log reaches them like this:
//
//	drive.writeInTurn             admits one writer at a time, and adds the disk's latency
//	  the real log store          encodes the write
//	    driveBackend.Write        hangs or fails if a fault says so (disk_log.go)
//	      drive.commit            writes to the files, and crashes the node if the disk is failing
//
// A simulated process consists of goroutines, which cannot be killed, so it may go on writing after its crash. To make
// those writes count as lost, a crash copies the files ([drive.copyTo]), and the node's next process uses the copy.

// drive is the disk of one process of a node. A restarted node gets a new drive.
type drive struct {
	// killProcess simulates the exit of the node after a disk error. It returns to its caller.
	killProcess func()

	mu        sync.Mutex
	random    *rand.Rand
	state     faults.DiskState // healthy, slow, hanging, failing or full
	changed   chan struct{}    // closed, and replaced, when state changes
	turn      chan struct{}    // a semaphore, which the current writer holds
	ended     bool             // the process has exited, so nothing blocks
	fullUntil time.Time        // fillFor keeps the disk full until then, whatever state says

	// filesMu is held while the files of the log change, so that copyTo never sees half a write.
	filesMu sync.Mutex
}

// A write takes from minWrite to maxWrite. On a slow disk, it takes up to slowWrite more.
const (
	minWrite  = 100 * time.Microsecond
	maxWrite  = 2 * time.Millisecond
	slowWrite = 600 * time.Millisecond
)

func newDrive(seed uint64, state faults.DiskState) *drive {
	const diskStream = 0x6469736b // separates these random numbers from the others of the seed
	return &drive{
		random:  rand.New(rand.NewPCG(seed, diskStream)),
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

// end marks the process as dead, and unblocks its hanging writes. It does both under one lock, because a write that
// resumed before d.ended is set would be recorded as synced, although the crash has lost it.
func (d *drive) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.ended {
		d.ended = true
		d.state = faults.DiskHealthy
		close(d.changed)
	}
}

// hasEnded reports whether the process has exited. The node's next process does not see later writes.
func (d *drive) hasEnded() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ended
}

// writeInTurn calls write() with a simulated delay before and after it. A crash during the first delay loses the write.
// A crash during the second leaves it durable, although the node never learns that.
//
// Writers queue on a channel here. They must not queue on the log store's own mutex, because simulated time cannot
// advance while a goroutine waits for a mutex.
func (d *drive) writeInTurn(write func() error) error {
	return d.writeInTurnWithDelay(func(delay time.Duration) error {
		time.Sleep(delay)
		return write()
	})
}

// writeInTurnWithDelay is like writeInTurn, but leaves the first sleep to write(), which gets its length. A leader's
// append uses this to start sending its entries to the followers before it waits for the disk.
func (d *drive) writeInTurnWithDelay(write func(delay time.Duration) error) error {
	d.turn <- struct{}{}
	defer func() { <-d.turn }()
	before, after := d.drawDelays()
	err := write(before)
	time.Sleep(after)
	return err
}

// drawDelays draws the delays before and after a write becomes durable.
func (d *drive) drawDelays() (before, after time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return 0, 0
	}
	most := maxWrite
	if d.state == faults.DiskSlow {
		most += slowWrite
	}
	total := d.state.Delay() + minWrite + time.Duration(d.random.Int64N(int64(most-minWrite)))
	before = time.Duration(d.random.Int64N(int64(total)))
	return before, total - before
}

// waitWhileHanging waits for as long as the drive hangs.
func (d *drive) waitWhileHanging() {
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

// commit calls write(). On a failing disk, it also kills the process, at random either just before or just after the
// write. write() runs in both cases, but after a kill it changes only the abandoned files, and so is lost.
func (d *drive) commit(write func() error) error {
	d.mu.Lock()
	failing := d.state == faults.DiskFailing && !d.ended
	killAfterWrite := failing && d.random.IntN(2) == 0
	d.mu.Unlock()
	if failing && !killAfterWrite {
		d.killProcess()
	}
	d.filesMu.Lock()
	err := write()
	d.filesMu.Unlock()
	if killAfterWrite {
		d.killProcess()
	}
	return err
}

// free returns the simulated free space. Even a healthy drive reports little: with more, the node would write a
// "ballast" file, to delete when the disk fills up, and writing it would slow the simulation down.
func (d *drive) free(string) (uint64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	full := d.state == faults.DiskFull || time.Now().Before(d.fullUntil)
	if full && !d.ended {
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

// journalBytes is small, so that the writes of a short run fill the journal many times.
const journalBytes = 256 << 10

// copyTo copies the log, the identity file and the snapshots from one data directory to another. It omits the
// state machine's file, which is never synced, and which a node rebuilds from the others.
func (d *drive) copyTo(from, to string) error {
	d.filesMu.Lock()
	defer d.filesMu.Unlock()
	for _, name := range []string{storage.LogFile, storage.JournalFile, peer.IdentityFile} {
		if err := copyFile(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	snapshots := filepath.Join(from, "snapshots")
	return filepath.WalkDir(snapshots, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed meanwhile, or there are none
		}
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return nil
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
