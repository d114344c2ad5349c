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

// TempSuffix ends the name of a file that is being written, or that a crash has left. Listings include those,
// because they have a tenant's data.
const TempSuffix = ".tmp"

// directory stores each object as a file. A call cannot be canceled while the file system hangs.
type directory struct{ root string }

func openDirectory(root string) (Store, error) {
	root, err := filepath.Abs(root)
	return directory{root}, err
}

func (d directory) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

// checkMounted keeps the store from reading or writing an empty mount point.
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

// createTemp tries several times, because a concurrent Delete removes directories that are still empty.
func (d directory) createTemp(ctx context.Context, name string) (temp *os.File, err error) {
	file := d.path(name) + "." + rand.Text() + TempSuffix
	const attempts = 10
	for range attempts {
		if name != Manifest {
			if err := cmp.Or(context.Cause(ctx), d.checkMounted()); err != nil {
				return nil, err
			}
		}
		temp, err = os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o660)
		if !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err := mkdirDurably(filepath.Dir(file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return temp, err
}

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
	err = atomicfile.SyncDir(filepath.Dir(file.Name())) // its writer may have crashed before that
	if err != nil && !errors.Is(err, syscall.EROFS) {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// List holds the root open, so that it cannot see a part of the store and a part of an empty mount point.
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
		if errors.Is(err, fs.ErrNotExist) {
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
