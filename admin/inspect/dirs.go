package inspect

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// snapshotsDir has one subdirectory per snapshot, which stores the state in snapshotFile.
const (
	snapshotsDir = "snapshots"
	snapshotFile = "state.bin"
)

// FindDirs returns dir if it is a data directory, and otherwise the data directories directly in
// it. Finding none is an error.
func FindDirs(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("check %s: %w", dir, err)
	}
	found, err := hasData(dir)
	if err != nil {
		return nil, err
	}
	if found {
		return []string{dir}, nil
	}

	var dirs []string
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		found, err := hasData(path)
		if err != nil {
			return nil, err
		}
		if found {
			dirs = append(dirs, path)
		}
	}
	if dirs == nil {
		return nil, fmt.Errorf("%s is not a data directory and contains none: expected %s, %s and %s",
			dir, peer.IdentityFile, storage.LogFile, snapshotsDir)
	}
	return dirs, nil
}

// hasData reports whether path is a directory that contains node data.
func hasData(path string) (bool, error) {
	for _, name := range []string{peer.IdentityFile, storage.LogFile, storage.JournalFile, snapshotsDir} {
		_, err := os.Stat(filepath.Join(path, name))
		switch {
		case err == nil:
			return true, nil
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
			return false, fmt.Errorf("look for a node in %s: %w", path, err)
		}
	}
	return false, nil
}

// lockAll prevents nodes from starting in dirs until release is called. It returns an error
// if a node is running in one.
func lockAll(dirs []string) (release func() error, err error) {
	var locks []*flock.Flock
	release = func() error {
		var errs []error
		for _, lock := range locks {
			errs = append(errs, lock.Close())
		}
		return errors.Join(errs...)
	}
	for _, dir := range dirs {
		// A running node holds an exclusive lock on this file. Open it read-only, so that it is not created if
		// it is missing, as it is where no node has ever started.
		lock := flock.New(filepath.Join(dir, "lock"), flock.SetFlag(os.O_RDONLY))
		taken, err := lock.TryRLock()
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
			return nil, errors.Join(fmt.Errorf("check whether a node runs in %s: %w", dir, err), release())
		case !taken:
			inUse := fmt.Errorf("a node is running in %s: "+
				"stop it first, or check a copy of the directory made while it was stopped",
				dir)
			return nil, errors.Join(inUse, lock.Close(), release())
		}
		locks = append(locks, lock)
	}
	return release, nil
}
