package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gofrs/flock"
)

// lockDirectory makes the data directory, if needed, and takes it for this process.
// The lock ends with the process, however it ends.
func lockDirectory(dir string) (*flock.Flock, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, unusable(dir, err)
	}
	lock := flock.New(filepath.Join(dir, "lock"))
	taken, err := lock.TryLock()
	if err != nil {
		return nil, unusable(dir, err)
	}
	if !taken {
		return nil, errors.Join(fmt.Errorf("data-dir: %s is in use by another process: use a separate directory for each node, or stop the other process", dir), lock.Close())
	}
	return lock, nil
}

// unusable says that a node cannot write to its data directory, and what to do: in a container,
// the volume is missing or belongs to somebody else more often than not.
func unusable(dir string, err error) error {
	return fmt.Errorf("data-dir: %s cannot be used: %w", dir, withRemedy(err))
}

// withRemedy returns err with what to do about it, if err says that the data directory cannot be
// written to.
func withRemedy(err error) error {
	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: mount a writable volume there", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: make user %d, as whom this node runs, the owner of the directory and its files", err, os.Getuid())
	default:
		return err
	}
}
