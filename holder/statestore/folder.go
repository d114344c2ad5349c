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

// Directory is an [ObjectStore] in a folder: of one machine, or of a network file system that all replicas
// mount. Objects are files, named like the objects, which only their user can read. The file system
// needs hard links, and has to show to each machine at once what another one has linked. NFS does not
// while it caches attributes (noac turns that off).
//
// Make one with [OpenDirectory]. It has no state and needs no closing. A call does not end with its
// context while the file system hangs.
type Directory struct {
	dir string
	// step, if it is not nil, is told each step that a crash can follow, before it is taken. An error
	// takes the place of the step, and of all after it.
	step func(name string) error
}

// newFile begins the names of files that are being written.
const newFile = ".new-"

// abandoned is the age at which such a file has been left by a crash. A process that still writes it
// would begin again.
const abandoned = 24 * time.Hour

// OpenDirectory returns the store in the folder dir, which has to exist. If the file system is mounted, name a
// folder in it, and not the mount point: without the mount, that would look like a store without objects.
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
		if !strings.HasPrefix(entry.Name(), newFile) {
			continue
		}
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > abandoned {
			_ = os.Remove(filepath.Join(dir, entry.Name())) // it only takes up room
		}
	}
	return &Directory{dir: dir}, nil
}

// PutIfAbsent implements [ObjectStore]. The file is written and synced under another name, and gets its
// own by a hard link, which never replaces a file.
func (f *Directory) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	path, err := f.path(name)
	if err != nil {
		return err
	}
	temp, err := f.write(object)
	if err != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrUnavailable, err)
	}
	defer func() { _ = os.Remove(temp) }()
	if ctx.Err() != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrUnavailable, context.Cause(ctx))
	}
	err = f.link(temp, path)
	if err != nil && !errors.Is(err, ErrExists) {
		return fmt.Errorf("put %s: %w", name, err)
	}
	// Also what somebody else has put, who may have died before this.
	if err := f.syncFolders(path); err != nil {
		return fmt.Errorf("put %s: %w: %w", name, ErrOutcomeUnknown, err)
	}
	if err != nil {
		return fmt.Errorf("put %s: %w", name, err)
	}
	return nil
}

// write returns the path of a new file with that content, which is durable.
func (f *Directory) write(content []byte) (path string, err error) {
	if err := f.begin("write"); err != nil {
		return "", err
	}
	file, err := os.CreateTemp(f.dir, newFile)
	if err != nil {
		return "", err
	}
	_, err = file.Write(content)
	if err == nil {
		err = f.begin("sync the file")
	}
	if err == nil {
		err = file.Sync()
	}
	if err = errors.Join(err, file.Close()); err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	return file.Name(), nil
}

// link gives a file its name, if no other has it. Its errors are those of PutIfAbsent.
func (f *Directory) link(temp, path string) error {
	for {
		err := f.makeFolder(filepath.Dir(path))
		if err == nil {
			err = f.begin("link")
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
		case !errors.Is(err, fs.ErrNotExist): // a server that does not answer may have done it
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		}
		// A deletion has just removed a folder that was empty. Or the file is gone, with the whole store.
		if _, gone := os.Stat(temp); gone != nil {
			return fmt.Errorf("%w: %w", ErrUnavailable, gone)
		}
	}
}

// makeFolder makes a folder in the store and those that lead to it, but never the store itself, which may
// have been unmounted.
func (f *Directory) makeFolder(path string) error {
	if path == f.dir {
		return nil
	}
	err := os.Mkdir(path, 0o755)
	if errors.Is(err, fs.ErrNotExist) {
		if err = f.makeFolder(filepath.Dir(path)); err == nil {
			err = os.Mkdir(path, 0o755)
		}
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// Get implements [ObjectStore].
func (f *Directory) Get(ctx context.Context, name string) ([]byte, error) {
	path, err := f.path(name)
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, fmt.Errorf("get %s: %w: %w", name, ErrUnavailable, context.Cause(ctx))
	}
	object, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err = os.Stat(f.dir); err == nil {
			return nil, fmt.Errorf("get %s: %w", name, ErrNotFound)
		}
	}
	if err == nil {
		err = f.syncFolders(path) // who has put it may have died before this
	}
	if err != nil {
		return nil, fmt.Errorf("get %s: %w: %w", name, ErrUnavailable, err)
	}
	return object, nil
}

// path returns the file of an object. A name that could lead out of the folder, or to the file of
// another name where upper and lower case are one, is refused.
func (f *Directory) path(name string) (string, error) {
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || part[0] == '.' || strings.Trim(part, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
			return "", fmt.Errorf("invalid object name %.80q: it must be slash-separated segments of a-z, 0-9, '-', '_' and '.' that do not begin with '.'", name)
		}
	}
	return filepath.Join(f.dir, filepath.FromSlash(name)), nil
}

func (f *Directory) begin(step string) error {
	if f.step == nil {
		return nil
	}
	return f.step(step)
}
