package statestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// List implements [ObjectStore]. It walks only the subdirectory that prefix names.
func (f *Directory) List(ctx context.Context, prefix string) ([]string, error) {
	top := f.dir
	if slash := strings.LastIndexByte(prefix, '/'); slash > 0 {
		path, err := f.path(prefix[:slash])
		if err != nil {
			return nil, err
		}
		top = path
	}
	var names []string
	err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // absent, or deleted concurrently
		}
		if err != nil {
			return err
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		relative, err := filepath.Rel(f.dir, path)
		name := filepath.ToSlash(relative)
		if err == nil && entry.Type().IsRegular() && entry.Name()[0] != '.' && strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
		return err
	})
	if err == nil && names == nil {
		_, err = os.Stat(f.dir) // a missing store is not an empty one
	}
	if err != nil {
		return nil, fmt.Errorf("list %s: %w: %w", prefix, ErrUnavailable, err)
	}
	return names, nil
}

// DeletePrefix implements [ObjectStore].
func (f *Directory) DeletePrefix(ctx context.Context, prefix string) error {
	names, err := f.List(ctx, prefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		path := filepath.Join(f.dir, filepath.FromSlash(name))
		err := f.begin("delete")
		if err == nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if err == nil {
			err = os.Remove(path)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("delete %s: %w: %w", name, ErrUnavailable, err)
		}
	}
	return f.tidy(names)
}

// finishDelete removes empty directories and makes the deletion of names durable.
func (f *Directory) tidy(names []string) error {
	done := map[string]bool{}
	for _, name := range names {
		path := filepath.Join(f.dir, filepath.FromSlash(name))
		if dir := filepath.Dir(path); done[dir] {
			continue
		} else {
			done[dir] = true
		}
		for dir := filepath.Dir(path); dir != f.dir; dir = filepath.Dir(dir) {
			if os.Remove(dir) != nil {
				break // not empty
			}
		}
		if err := f.syncFolders(path); err != nil {
			return fmt.Errorf("delete %s: %w: %w", name, ErrOutcomeUnknown, err)
		}
	}
	return nil
}

// syncParents syncs every directory from path's parent up to the store's root, since any of them
// may be new. It skips those that no longer exist.
func (f *Directory) syncFolders(path string) error {
	if err := f.begin("sync the directories"); err != nil {
		return err
	}
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if err := atomicfile.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if dir == f.dir {
			return nil
		}
	}
}
