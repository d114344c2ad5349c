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

// This file lists and deletes the objects of a [Directory]. Each object is a file, and its name is the file's
// path below d.dir. Files whose names begin with a dot are not objects, but uploads in progress. d.faultPoint
// fails only in tests.

// List implements [ObjectStore]. It walks only the subdirectory that prefix names: a/b for "a/b/c".
func (d *Directory) List(ctx context.Context, prefix string) ([]string, error) {
	top := d.dir
	if slash := strings.LastIndexByte(prefix, '/'); slash > 0 {
		path, err := d.path(prefix[:slash])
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

		relative, err := filepath.Rel(d.dir, path)
		if err != nil {
			return err
		}
		name := filepath.ToSlash(relative)
		isObject := entry.Type().IsRegular() && entry.Name()[0] != '.'
		if isObject && strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
		return nil
	})
	if err == nil && names == nil {
		_, err = os.Stat(d.dir) // a missing store is not an empty one
	}
	if err != nil {
		return nil, fmt.Errorf("list %s: %w: %w", prefix, ErrUnavailable, err)
	}
	return names, nil
}

// DeletePrefix implements [ObjectStore].
func (d *Directory) DeletePrefix(ctx context.Context, prefix string) error {
	names, err := d.List(ctx, prefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		path := filepath.Join(d.dir, filepath.FromSlash(name))
		err := d.faultPoint("delete")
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
	return d.finishDelete(names)
}

// finishDelete removes empty directories and makes the deletion of names durable.
func (d *Directory) finishDelete(names []string) error {
	done := map[string]bool{}
	for _, name := range names {
		path := filepath.Join(d.dir, filepath.FromSlash(name))
		parent := filepath.Dir(path)
		if done[parent] {
			continue
		}
		done[parent] = true

		for dir := parent; dir != d.dir; dir = filepath.Dir(dir) {
			if err := os.Remove(dir); err != nil {
				break // not empty
			}
		}
		if err := d.syncParents(path); err != nil {
			return fmt.Errorf("delete %s: %w: %w", name, ErrOutcomeUnknown, err)
		}
	}
	return nil
}

// syncParents syncs every directory from path's parent up to the store's root, since any of them
// may be new. It skips those that no longer exist.
func (d *Directory) syncParents(path string) error {
	if err := d.faultPoint("sync the directories"); err != nil {
		return err
	}
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if err := atomicfile.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if dir == d.dir {
			return nil
		}
	}
}
