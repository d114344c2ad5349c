package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/diskspace"
	"github.com/leasenode/leasenode/lease"
)

// A database that outgrows the local disk would do the same on any replica. So it fails alone, which frees the disk for
// its neighbors, and starts wherever there is room.

const (
	// diskCheckBytes is about what a small transaction needs, with its upload.
	diskCheckBytes = 256 << 10
	// minCulpritBytes keeps a small database from being blamed for a disk that something else has filled.
	minCulpritBytes = 4 << 20
	// misfitTime is how long a database is kept off a disk on which it did not fit. It may have shrunk by then.
	misfitTime = time.Minute
)

// Disk is how a manager examines its file system.
type Disk interface {
	WriteFile(name string, data []byte) error
	// Space returns zeros if it fails.
	Space(dir string) (freeBytes, totalBytes int64)
}

type realDisk struct{}

func (realDisk) WriteFile(name string, data []byte) error { return os.WriteFile(name, data, 0o600) }

func (realDisk) Space(dir string) (free, total int64) {
	space, _ := diskspace.Of(dir)
	return int64(space.Free), int64(space.Total)
}

var errFillsDisk = errors.New("the database has filled the disk of TMPDIR")

// IsDiskFull reports whether err says that a disk or a quota has no space left.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// CheckDisk writes to the local disk. If one database has filled that, the database fails instead of the check.
func (m *Manager) CheckDisk(ctx context.Context) error {
	m.trimCache(0)
	err := m.writeScratchFile()
	if IsDiskFull(err) && m.emptyCache() {
		err = m.writeScratchFile()
	}
	if !IsDiskFull(err) {
		return err
	}
	culprit := m.findCulprit()
	if culprit == nil {
		return err
	}
	culprit.failLocally(errFillsDisk)
	_ = culprit.Close(ctx) // now, because its key may take long to stop
	return m.writeScratchFile()
}

func (m *Manager) writeScratchFile() error {
	dir, err := m.workspace.NewDir("check")
	if err != nil {
		return err
	}
	defer os.RemoveAll(string(dir))
	return m.config.Disk.WriteFile(string(dir)+"/check", m.scratch)
}

// findCulprit returns the largest database, if it takes more space than all others, or if databases take most of the
// disk. Otherwise something else has filled it.
func (m *Manager) findCulprit() (largest *Database) {
	var largestBytes, allBytes int64
	for _, d := range m.databases() {
		bytes := d.copy.Bytes()
		allBytes += bytes
		if bytes > largestBytes {
			largest, largestBytes = d, bytes
		}
	}
	_, diskBytes := m.config.Disk.Space(m.config.TempDir)
	isCause := largestBytes > allBytes/2 || allBytes > diskBytes/2
	if !isCause || largestBytes <= minCulpritBytes {
		return nil
	}
	return largest
}

// failLocally fails d because of its local copy. It starts here again only with room to double.
func (d *Database) failLocally(err error) {
	if d.usable.Err() == nil {
		d.manager.noteMisfit(d.lease.Key(), d.copy.Bytes())
	}
	d.fail(err)
}

// misfits has the databases that have recently failed on the local disk.
type misfits struct {
	mu    sync.Mutex
	byKey map[string]misfit
}

type misfit struct {
	bytes int64 // was not enough
	until time.Duration
}

func (m *Manager) noteMisfit(key string, bytes int64) {
	now := m.config.Clock.Monotonic()
	m.misfits.mu.Lock()
	defer m.misfits.mu.Unlock()
	maps.DeleteFunc(m.misfits.byKey, func(_ string, f misfit) bool { return f.until <= now })
	if bytes > minCulpritBytes {
		m.misfits.byKey[key] = misfit{bytes: bytes, until: now + misfitTime}
	}
}

// checkRoom returns a [*lease.ExhaustedError] if the database of key would fill the disk again.
func (m *Manager) checkRoom(key string) error {
	m.misfits.mu.Lock()
	f, found := m.misfits.byKey[key]
	m.misfits.mu.Unlock()
	if !found || f.until <= m.config.Clock.Monotonic() {
		return nil
	}
	if free, _ := m.config.Disk.Space(m.config.TempDir); free < 2*f.bytes {
		return noRoomError(free)
	}
	return nil
}

// explainFullDisk turns the error of a restore that did not fit into a [*lease.ExhaustedError].
func (m *Manager) explainFullDisk(key string, err error) error {
	if !IsDiskFull(err) {
		return err
	}
	free, _ := m.config.Disk.Space(m.config.TempDir)
	m.noteMisfit(key, free)
	return noRoomError(free)
}

// noRoomError has the free bytes of a disk on which a database does not fit.
type noRoomError int64

func (free noRoomError) Error() string {
	return fmt.Sprintf("the database does not fit in TMPDIR, which has %d MiB free; allow five times its size", int64(free)>>20)
}

func (free noRoomError) Unwrap() error {
	return &lease.ExhaustedError{Resource: "bytes in TMPDIR", Limit: uint64(free)}
}
