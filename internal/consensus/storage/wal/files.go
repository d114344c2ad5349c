package wal

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// FS is the directory of a log. All operations on the disk go through it, so that tests can simulate crashes.
type FS interface {
	// List returns the names of all files.
	List() ([]string, error)
	// Create creates an empty file, and replaces an existing one.
	Create(name string) (File, error)
	// Open opens an existing file.
	Open(name string) (File, error)
	// Rename renames a file, and replaces an existing one.
	Rename(from, to string) error
	Remove(name string) error
	// Sync makes the names of the files durable.
	Sync() error
}

// File is one file of a log. It is safe for concurrent use.
type File interface {
	io.ReaderAt
	io.WriterAt
	// Sync makes the written data and the size durable.
	Sync() error
	Size() (int64, error)
	Close() error
}

// ErrInUse means that another process, or another part of this one, has the log open.
var ErrInUse = errors.New("the log is in use")

// Dir is the [FS] of a directory on a real disk.
type Dir struct {
	path string
	flag int      // for opening existing files: os.O_RDWR or os.O_RDONLY
	lock *os.File // the locked file, or nil

	// mu is held while a name changes.
	mu sync.Mutex
	// used are the files that were opened or created, by their current names, for [Dir.CheckFiles].
	used map[string]os.FileInfo
}

// OpenDir opens the directory at path for writing, and locks it exclusively until it is closed. If
// it is locked already, the error is [ErrInUse].
func OpenDir(path string) (*Dir, error) {
	d := &Dir{path: path, flag: os.O_RDWR}
	err := d.acquire(lockExclusive)
	return d, err
}

// OpenDirReadOnly opens the directory at path for reading, with a shared lock. If it is open for writing,
// the error is [ErrInUse].
func OpenDirReadOnly(path string) (*Dir, error) {
	d := &Dir{path: path, flag: os.O_RDONLY}
	err := d.acquire(lockShared)
	return d, err
}

// CreateDir creates the directory at path. It is not locked, since it has a temporary name.
func CreateDir(path string) (*Dir, error) {
	err := os.Mkdir(path, 0o700)
	return &Dir{path: path, flag: os.O_RDWR}, err
}

// acquire locks the log, by locking its marker file. If that file is missing, acquire only checks that the
// directory exists. [Scan] will report such a log as corrupt, so nobody can write to it.
func (d *Dir) acquire(lock func(*os.File) error) error {
	f, err := os.Open(filepath.Join(d.path, MarkerName))
	if errors.Is(err, os.ErrNotExist) {
		_, err = os.Stat(d.path)
		return err
	}
	if err != nil {
		return err
	}
	if err := lock(f); err != nil {
		return errors.Join(err, f.Close())
	}
	d.lock = f
	return nil
}

// Close releases the lock.
func (d *Dir) Close() error {
	if d.lock == nil {
		return nil
	}
	return d.lock.Close()
}

// List returns the names of all files in the directory.
func (d *Dir) List() ([]string, error) {
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil
}

// Create creates an empty file.
func (d *Dir) Create(name string) (File, error) {
	return d.open(name, os.O_CREATE|os.O_TRUNC|os.O_RDWR)
}

// Open opens a file.
func (d *Dir) Open(name string) (File, error) { return d.open(name, d.flag) }

func (d *Dir) open(name string, flag int) (File, error) {
	f, err := os.OpenFile(filepath.Join(d.path, name), flag, 0o600)
	if err != nil {
		return nil, err
	}

	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.used == nil {
		d.used = map[string]os.FileInfo{}
	}
	d.used[name] = info
	return osFile{f}, nil
}

// Rename renames a file that was opened or created.
func (d *Dir) Rename(from, to string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	err := os.Rename(filepath.Join(d.path, from), filepath.Join(d.path, to))
	if err == nil {
		d.used[to] = d.used[from]
		delete(d.used, from)
	}
	return err
}

// Remove deletes a file.
func (d *Dir) Remove(name string) error {
	d.mu.Lock()
	delete(d.used, name)
	d.mu.Unlock()
	return os.Remove(filepath.Join(d.path, name))
}

// CheckFiles lets the caller detect that another process has deleted or replaced a file. It calls check with
// the path of each file in use, and with its information from when it was opened. It returns the first error. d
// renames and removes no file meanwhile.
func (d *Dir) CheckFiles(check func(path string, opened os.FileInfo) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, info := range d.used {
		if err := check(filepath.Join(d.path, name), info); err != nil {
			return err
		}
	}
	return nil
}

// Sync makes the names of the files durable.
func (d *Dir) Sync() error { return atomicfile.SyncDir(d.path) }

type osFile struct{ *os.File }

func (f osFile) Sync() error { return syncData(f.File) }

func (f osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
