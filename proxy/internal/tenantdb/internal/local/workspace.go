package local

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/gofrs/flock"
)

const workspacePrefix = "leasenode-sqlite-"

// Workspace is the directory in which one proxy keeps its local copies of the tenants' databases. It is safe for
// concurrent use.
type Workspace struct {
	mu   sync.Mutex
	path string
	// lock tells other processes, and systemd-tmpfiles, that the directory is in use.
	lock   *flock.Flock
	closed bool
}

// NewWorkspace creates a workspace in parent.
//
// It first removes the workspaces that dead proxies have left there. An application can outlive its proxy, and keep
// writing to a copy that nobody uploads. So those copies are also "invalidated": their files are overwritten in a
// way that makes every connection fail.
func NewWorkspace(parent string) (*Workspace, error) {
	if runtime.GOOS == "windows" {
		return nil, fmt.Errorf("%w on Windows", errors.ErrUnsupported)
	}
	parent, err := filepath.Abs(parent)
	if err != nil {
		return nil, err
	}
	if strings.ContainsAny(parent, "%?#") { // many SQLite drivers parse the path as a URI
		return nil, fmt.Errorf("%s contains %%, ? or #", parent)
	}
	if err := removeAbandoned(parent); err != nil {
		return nil, err
	}
	w := new(Workspace)
	return w, w.create(parent)
}

// create creates and locks the directory under a temporary name, and then renames it. Otherwise, another
// process could find it unlocked, and delete it as abandoned.
func (w *Workspace) create(parent string) error {
	tempPath, err := os.MkdirTemp(parent, "."+workspacePrefix)
	if err != nil {
		return err
	}
	w.path = filepath.Join(parent, workspacePrefix+rand.Text()[:12])
	w.lock = directoryLock(tempPath)
	if err := w.lock.Lock(); err != nil {
		return errors.Join(err, os.Remove(tempPath))
	}
	return os.Rename(tempPath, w.path)
}

func directoryLock(path string) *flock.Flock { return flock.New(path, flock.SetFlag(os.O_RDONLY)) }

// removeAbandoned deletes this user's workspaces in parent that no process has locked.
func removeAbandoned(parent string) error {
	entries, err := os.ReadDir(parent)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), workspacePrefix) || !isOwnDirectory(entry) {
			continue
		}
		path := filepath.Join(parent, entry.Name())
		other := &Workspace{path: path, lock: directoryLock(path)}
		abandoned, _ := other.lock.TryLock()
		if abandoned {
			err = errors.Join(err, other.Close())
		}
	}
	return err
}

// NewDir creates a directory with a random name, so that SQL injection in one tenant cannot attach the database of
// another. The directories of one group have a parent of their own.
func (w *Workspace) NewDir(group string) (Dir, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return "", os.ErrClosed
	}
	if _, err := os.Stat(w.path); errors.Is(err, os.ErrNotExist) { // something has cleaned up temporary files
		_ = w.lock.Close()
		if err := w.create(filepath.Dir(w.path)); err != nil {
			return "", err
		}
	}
	path := filepath.Join(w.path, group, rand.Text()[:16])
	for {
		if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
			return "", err
		}
		// [Dir.Remove] may remove the parent in between.
		if err := os.Mkdir(path, 0o700); !errors.Is(err, os.ErrNotExist) {
			return Dir(path), err
		}
	}
}

// GroupInUse returns the group of the copy at path. ok is false unless that exists, and the process of its workspace is
// running.
func GroupInUse(path string) (group string, ok bool) {
	groupDir := filepath.Dir(filepath.Dir(path))
	workspace := filepath.Dir(groupDir)
	if _, err := os.Stat(path); err != nil || !strings.HasPrefix(filepath.Base(workspace), workspacePrefix) {
		return "", false
	}
	lock := directoryLock(workspace)
	defer lock.Close()
	isFree, err := lock.TryRLock()
	return filepath.Base(groupDir), err == nil && !isFree
}

// Close invalidates the remaining copies, and deletes the workspace.
func (w *Workspace) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer w.lock.Close()
	w.closed = true
	databases, _ := fs.Glob(os.DirFS(w.path), "*/*/db.sqlite")
	for _, database := range databases {
		if err := destroy(Dir(filepath.Join(w.path, filepath.Dir(database)))); err != nil {
			return err
		}
	}
	return Dir(w.path).removeTree()
}
