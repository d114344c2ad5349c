package objects

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// TempSuffix ends the name of a file that is being written, or that a crash has left. Listings include such files,
// so that they are deleted with the rest of a tenant's data.
const TempSuffix = ".tmp"

// directory implements [Store] with a file for each object. A call cannot be canceled while the file system hangs.
//
// The root is usually a network mount. If that is unmounted, an empty local directory takes its place: tenants
// would seem to have no data, and uploads would go where no other replica sees them. So the methods check that the
// [Manifest] is there before they report a success or a missing object.
type directory struct{ root string }

func openDirectory(root string) (Store, error) {
	root, err := filepath.Abs(root)
	return directory{root}, err
}

func (d directory) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

// checkMounted returns [ErrMissingStore] if the root has no manifest.
func (d directory) checkMounted() error {
	_, err := os.Stat(d.path(Manifest))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", d.root, ErrMissingStore)
	}
	return err
}

// explain returns err, unless the real problem is that the store is not mounted.
func (d directory) explain(err error) error {
	if mountErr := d.checkMounted(); mountErr != nil {
		return mountErr
	}
	return err
}

func (d directory) Put(ctx context.Context, name string, content *io.SectionReader) error {
	temp, err := d.createTemp(ctx, name)
	if err != nil {
		return err
	}
	if _, err := io.Copy(temp, content); err != nil {
		return errors.Join(err, atomicfile.Discard(temp))
	}
	if err := atomicfile.Commit(temp, d.path(name)); err != nil {
		return err
	}
	return d.checkMounted()
}

// createTemp creates the temporary file for an object, and its directory if that is missing. It tries several
// times, because a concurrent Delete can remove the new directory while it is still empty.
func (d directory) createTemp(ctx context.Context, name string) (temp *os.File, err error) {
	file := d.path(name) + "." + rand.Text() + TempSuffix
	const attempts = 10
	for range attempts {
		if name != Manifest { // writing the manifest is what creates the store
			if err := cmp.Or(context.Cause(ctx), d.checkMounted()); err != nil {
				return nil, err
			}
		}
		temp, err = os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o660)
		if !errors.Is(err, fs.ErrNotExist) { // a success, or an error other than a missing directory
			break
		}
		if err := mkdirDurably(filepath.Dir(file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return temp, err
}

// mkdirDurably is like [os.MkdirAll], but syncs each parent, so that the new directories survive a power failure.
func mkdirDurably(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) && parent != dir {
		if err := mkdirDurably(parent); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o770); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return atomicfile.SyncDir(parent)
}

func (d directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	file, err := os.Open(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, d.explain(fmt.Errorf("%s: %w", name, ErrNotFound))
	}
	if err != nil {
		return nil, err
	}
	// Get must return only durable objects. The writer may have crashed after it renamed the file, but before it
	// synced the directory, so sync it now. That is not possible on a read-only mount (EROFS).
	err = atomicfile.SyncDir(filepath.Dir(file.Name()))
	if err != nil && !errors.Is(err, syscall.EROFS) {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// List holds the root open, so that an unmount during the walk cannot make the rest of the store look empty.
func (d directory) List(ctx context.Context, dir string, visit func(Object)) error {
	root, err := os.OpenRoot(d.root)
	if err != nil {
		return d.explain(err)
	}
	defer root.Close()

	if _, err := root.Stat(Manifest); err != nil {
		return d.explain(err)
	}
	return fs.WalkDir(root.FS(), dir, func(name string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil && !entry.IsDir() {
			info, err = entry.Info()
		}
		if info != nil {
			visit(Object{Name: name, Size: info.Size(), Time: info.ModTime()})
		}
		if errors.Is(err, fs.ErrNotExist) { // dir has no objects, or this entry has just been deleted
			return nil
		}
		return cmp.Or(err, context.Cause(ctx))
	})
}

func (d directory) Delete(ctx context.Context, names []string) error {
	for _, name := range names {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if err := os.Remove(d.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		d.removeEmptyParents(name)
	}
	return d.checkMounted()
}

func (d directory) removeEmptyParents(name string) {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if err := syscall.Rmdir(d.path(dir)); err != nil {
			return
		}
	}
}

func (directory) LevelDir(level int) string { return fmt.Sprint("ltx/", level) }

func (directory) Close() {}
