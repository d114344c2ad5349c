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

// maxTempAge is the age at which a temporary file counts as left by a crash. OpenDirectory deletes such
// files.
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
	existed := errors.Is(err, ErrExists)
	if err != nil && !existed {
		return fmt.Errorf("put %s: %w", name, err)
	}

	// Sync an existing object too: its writer may have crashed before syncing.
	if err := d.syncParents(path); err != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrOutcomeUnknown, err)
	}
	if existed {
		return fmt.Errorf("put %s: %w", name, ErrExists)
	}
	return nil
}

// write stores content in a synced temporary file and returns its path.
func (d *Directory) write(content []byte) (path string, err error) {
	if err := d.faultPoint("write"); err != nil {
		return "", err
	}
	file, err := os.CreateTemp(d.dir, tempPrefix)
	if err != nil {
		return "", err
	}

	_, err = file.Write(content)
	if err == nil {
		err = d.faultPoint("sync the file")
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

// errDirectoryGone means that a directory has disappeared during an attempt to link.
var errDirectoryGone = errors.New("a directory has disappeared")

// link hard-links temp to path. It fails with ErrExists if path exists, with ErrUnavailable if no link was made, and
// with ErrOutcomeUnknown if one may have been.
//
// It retries because a concurrent DeletePrefix removes empty directories, even one that linkOnce has just created.
func (d *Directory) link(temp, path string) error {
	for {
		err := d.linkOnce(temp, path)
		if !errors.Is(err, errDirectoryGone) {
			return err
		}
		// If temp is missing too, the whole store is gone, and retrying would not help.
		if _, err := os.Stat(temp); err != nil {
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
	}
}

// linkOnce is one attempt of link. It can also return errDirectoryGone.
func (d *Directory) linkOnce(temp, path string) error {
	err := d.prepareLink(path)
	if errors.Is(err, fs.ErrNotExist) {
		return errDirectoryGone
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}

	err = os.Link(temp, path)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrExist):
		return ErrExists
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	case errors.Is(err, fs.ErrNotExist):
		return errDirectoryGone
	default: // an unresponsive file server may have applied it
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
}

// prepareLink creates the directory for path.
func (d *Directory) prepareLink(path string) error {
	if err := d.mkdirAll(filepath.Dir(path)); err != nil {
		return err
	}
	return d.faultPoint("link")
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
	unavailable := func(err error) error { return fmt.Errorf("get %s: %w: %w", name, ErrUnavailable, err) }
	if ctx.Err() != nil {
		return nil, unavailable(context.Cause(ctx))
	}

	object, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		// If the store's root is missing too, it may be unmounted, and the object may well exist.
		if _, err := os.Stat(d.dir); err != nil {
			return nil, unavailable(err)
		}
		return nil, fmt.Errorf("get %s: %w", name, ErrNotFound)
	}
	if err != nil {
		return nil, unavailable(err)
	}

	// Get must return only durable objects, and the writer may have crashed before syncing.
	if err := d.syncParents(path); err != nil {
		return nil, unavailable(err)
	}
	return object, nil
}

// path returns the file for an object. It rejects names that could escape the directory, or collide
// on a case-insensitive file system.
func (d *Directory) path(name string) (string, error) {
	for part := range strings.SplitSeq(name, "/") {
		// Trimming the valid characters leaves nothing unless there is an invalid one.
		hasInvalidChar := strings.Trim(part, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != ""
		if part == "" || part[0] == '.' || hasInvalidChar {
			return "", fmt.Errorf("invalid object name %.80q: "+
				"it must be slash-separated segments of a-z, 0-9, '-', '_' and '.' that do not begin with '.'",
				name)
		}
	}
	return filepath.Join(d.dir, filepath.FromSlash(name)), nil
}

// faultPoint marks the start of a step at which a test can inject a failure. In production it returns nil.
func (d *Directory) faultPoint(step string) error {
	if d.step == nil {
		return nil
	}
	return d.step(step)
}
