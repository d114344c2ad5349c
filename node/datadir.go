package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/dirowner"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// lockDirectory creates the data directory if necessary and locks it. The operating system releases
// the lock when the process exits.
func lockDirectory(dir string) (*flock.Flock, error) {
	if err := dirowner.Check(dir, 0o600); err != nil {
		return nil, unusable(dir, err)
	}
	if err := createDirectory(dir); err != nil {
		return nil, unusable(dir, err)
	}
	lock := flock.New(filepath.Join(dir, "lock"))
	taken, err := lock.TryLock()
	if err != nil {
		return nil, unusable(dir, err)
	}
	if !taken {
		inUse := fmt.Errorf("data-dir: %s is in use by another process: "+
			"use a separate directory for each node, or stop the other process",
			dir)
		return nil, errors.Join(inUse, lock.Close())
	}
	return lock, nil
}

// createDirectory durably creates the data directory. It leaves an existing one alone, because the node may have no
// permission to sync its parent.
func createDirectory(dir string) error {
	_, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return atomicfile.MkdirAll(dir, 0o700)
	}
	return err
}

// unusable returns the error for an unwritable data directory. In a container, the usual cause is a
// missing volume or the wrong owner.
func unusable(dir string, err error) error {
	return fmt.Errorf("data-dir: %s cannot be used: %w", dir, withRemedy(err))
}

// withRemedy adds advice to permission and read-only file system errors.
func withRemedy(err error) error {
	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: mount a writable volume there", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: the directory and its files must be owned by user %d, which runs this node",
			err, os.Getuid())
	default:
		return err
	}
}

// openDirectory locks the data directory. On a full disk it waits for space instead of
// crash-looping.
func (n *Node) openDirectory(ctx context.Context) (err error) {
	n.lock, err = lockDirectory(n.cfg.DataDir)
	if err != nil {
		return err
	}
	return storage.WaitForSpace(ctx, storage.Config{
		Dir:    n.cfg.DataDir,
		Free:   n.deps.FreeSpace,
		Logger: n.deps.Logger.Named("disk"),
	})
}
