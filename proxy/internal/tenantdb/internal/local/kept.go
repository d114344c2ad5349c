package local

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// A kept directory is beside the workspaces, and outlasts its process. Its label says whose database it has.

const (
	rescuePrefix = "leasenode-kept-"
	editPrefix   = "leasenode-exec-"
	labelName    = "tenant.json"
)

// Rescue moves the directory to a kept one in parent, and restores the database there from the files that it has.
// It returns the database or, after an error, the directory with the files.
func (d Dir) Rescue(parent string, chain []catalog.File) (path string, err error) {
	kept := Dir(filepath.Join(parent, rescuePrefix+rand.Text()[:12]))
	if err := os.Rename(string(d), string(kept)); err != nil {
		return string(d), err
	}
	lost := func(_ context.Context, f catalog.File, _ objects.Range, _ func([]byte) error) error {
		return fmt.Errorf("%s is missing or corrupt", FileName(f))
	}
	if _, err := kept.Restore(context.Background(), Restoration{Chain: chain, Fetch: lost}); err != nil {
		return string(kept), err
	}
	return kept.Path(), nil // the files stay too, because they can be put back into the store
}

// NewKeptDir creates a kept directory in parent, for [Copy.Keep].
func NewKeptDir(parent string) (Dir, error) {
	path, err := os.MkdirTemp(parent, editPrefix)
	return Dir(path), err
}

// KeptDirs returns this user's kept directories in parent.
func KeptDirs(parent string) (dirs []Dir, err error) {
	entries, err := os.ReadDir(parent)
	for _, entry := range entries {
		isKept := strings.HasPrefix(entry.Name(), rescuePrefix) || strings.HasPrefix(entry.Name(), editPrefix)
		if isKept && isOwnDirectory(entry) {
			dirs = append(dirs, Dir(filepath.Join(parent, entry.Name())))
		}
	}
	return dirs, err
}

func (d Dir) labelPath() string { return filepath.Join(string(d), labelName) }

// SetLabel writes the label of a directory that is kept, or is about to be.
func (d Dir) SetLabel(label []byte) error { return os.WriteFile(d.labelPath(), label, 0o600) }

// Label reads what [Dir.SetLabel] has written.
func (d Dir) Label() ([]byte, error) { return smallfile.Read(d.labelPath()) }

// RemoveKept deletes a kept directory. The label goes last, so that another attempt still finds the rest.
func (d Dir) RemoveKept() error {
	entries, err := os.ReadDir(string(d))
	if errors.Is(err, fs.ErrNotExist) { // another process has done it
		return nil
	}
	for _, entry := range entries {
		if entry.Name() != labelName {
			err = errors.Join(err, os.RemoveAll(filepath.Join(string(d), entry.Name())))
		}
	}
	if err != nil {
		return err
	}
	return os.RemoveAll(string(d))
}
