package statestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

var _ ObjectStore = (*Directory)(nil)

// Directory is an [ObjectStore] in a local directory, or on a network file system that all replicas
// mount. Each object is a file that only its owner can read. The file system must support hard
// links and make them visible to all machines immediately; for NFS, mount with noac.
//
// Create one with [OpenDirectory]. It does not need to be closed. Calls cannot be canceled while
// the file system hangs.
type Directory struct {
	dir string
	// step is a fault injection hook, called before each step if it is not nil. An error aborts the
	// operation at that point, like a crash.
	step func(name string) error
}

// tempPrefix starts the names of files that are being written.
const tempPrefix = ".new-"

// maxTempAge is the age at which a temporary file counts as left by a crash. A process that is
// still writing it would have to retry.
const maxTempAge = 24 * time.Hour

// OpenDirectory returns the store in dir, which must exist. On a mounted file system, use a
// subdirectory: an unmounted mount point would look like an empty store.
func OpenDirectory(dir string) (*Directory, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("open the object store: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open the object store: %w", err)
	}

	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), tempPrefix) {
			continue
		}
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > maxTempAge {
			_ = os.Remove(filepath.Join(dir, entry.Name())) // best effort
		}
	}
	return &Directory{dir: dir}, nil
}

// PutIfAbsent implements [ObjectStore]. It writes and syncs a temporary file, then hard-links it
// into place, which never replaces an existing file.
func (d *Directory) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	path, err := d.path(name)
	if err != nil {
		return err
	}
	temp, err := d.write(object)
	if err != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrUnavailable, err)
	}
	defer func() { _ = os.Remove(temp) }()

	if ctx.Err() != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrUnavailable, context.Cause(ctx))
	}
	err = d.link(temp, path)
	if err != nil && !errors.Is(err, ErrExists) {
		return fmt.Errorf("put %s: %w", name, err)
	}

	// Sync an existing object too: its writer may have crashed before syncing.
	if err := d.syncParents(path); err != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrOutcomeUnknown, err)
	}
	if err != nil {
		return fmt.Errorf("put %s: %w", name, err)
	}
	return nil
}

// write stores content in a synced temporary file and returns its path.
func (d *Directory) write(content []byte) (path string, err error) {
	if err := d.begin("write"); err != nil {
		return "", err
	}
	file, err := os.CreateTemp(d.dir, tempPrefix)
	if err != nil {
		return "", err
	}

	_, err = file.Write(content)
	if err == nil {
		err = d.begin("sync the file")
	}
	if err == nil {
		err = file.Sync()
	}

	err = errors.Join(err, file.Close())
	if err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	return file.Name(), nil
}

// link links temp to path unless path exists. Its errors are those of PutIfAbsent.
func (d *Directory) link(temp, path string) error {
	for {
		err := d.mkdirAll(filepath.Dir(path))
		if err == nil {
			err = d.begin("link")
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
		if err == nil {
			err = os.Link(temp, path)
		}

		switch {
		case err == nil:
			return nil
		case errors.Is(err, fs.ErrExist):
			return ErrExists
		case errors.Is(err, fs.ErrPermission):
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		case !errors.Is(err, fs.ErrNotExist): // an unresponsive file server may have applied it
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		}

		// Either a concurrent deletion removed an empty parent directory, or the whole store is
		// gone.
		if _, gone := os.Stat(temp); gone != nil {
			return fmt.Errorf("%w: %w", ErrUnavailable, gone)
		}
	}
}

// mkdirAll creates path and its parents, but never the store's root, which may have been unmounted.
func (d *Directory) mkdirAll(path string) error {
	if path == d.dir {
		return nil
	}
	err := os.Mkdir(path, 0o755)
	if errors.Is(err, fs.ErrNotExist) {
		err = d.mkdirAll(filepath.Dir(path))
		if err == nil {
			err = os.Mkdir(path, 0o755)
		}
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// Get implements [ObjectStore].
func (d *Directory) Get(ctx context.Context, name string) ([]byte, error) {
	path, err := d.path(name)
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, fmt.Errorf("get %s: %w: %w", name, ErrUnavailable, context.Cause(ctx))
	}

	object, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(d.dir)
		if err == nil {
			return nil, fmt.Errorf("get %s: %w", name, ErrNotFound)
		}
	}
	if err == nil {
		err = d.syncParents(path) // its writer may have crashed before syncing
	}
	if err != nil {
		return nil, fmt.Errorf("get %s: %w: %w", name, ErrUnavailable, err)
	}
	return object, nil
}

// path returns the file for an object. It rejects names that could escape the directory, or collide
// on a case-insensitive file system.
func (d *Directory) path(name string) (string, error) {
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || part[0] == '.' || strings.Trim(part, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
			return "", fmt.Errorf("invalid object name %.80q: "+
				"it must be slash-separated segments of a-z, 0-9, '-', '_' and '.' that do not begin with '.'",
				name)
		}
	}
	return filepath.Join(d.dir, filepath.FromSlash(name)), nil
}

func (d *Directory) begin(step string) error {
	if d.step == nil {
		return nil
	}
	return d.step(step)
}
