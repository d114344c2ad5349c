package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	// partialPattern names a backup that is being written.
	partialPattern = "leasenode-*.part"
	// abandonedAfter is the age at which a partial file is considered abandoned.
	abandonedAfter = 24 * time.Hour
)

// SaveIn is like [Save], but creates a file in dir named after the cluster ID and the time, and
// returns its path. It then deletes all but the newest keep such files of the same cluster; 0
// retains all. A replacement cluster therefore never deletes its predecessor's backups.
func SaveIn(dir string, keep int, write func(io.Writer) error) (path string, b Summary, err error) {
	if err := deleteAbandoned(dir); err != nil {
		return "", Summary{}, err
	}
	b, err = save(dir, write, func(b Summary) string {
		path = filepath.Join(dir, namePrefix(b)+b.Created.UTC().Format("20060102T150405Z")+".backup")
		return path
	})
	if err != nil {
		return path, b, err
	}
	if keep == 0 {
		return path, b, nil
	}
	return path, b, deleteOldest(path, namePrefix(b), keep)
}

// namePrefix returns the file name prefix for a cluster's backups. The cluster ID comes from the
// server, so it is reduced to letters and digits.
func namePrefix(b Summary) string {
	id := strings.Map(func(r rune) rune {
		isDigit := r >= '0' && r <= '9'
		isLetter := r >= 'a' && r <= 'z'
		if isDigit || isLetter {
			return r
		}
		return -1 // drops the character
	}, b.ClusterID)
	return fmt.Sprintf("leasenode-%.8s-", id)
}

// deleteOldest deletes the oldest backups with the given prefix in the directory of path, until
// keep remain. It never deletes path itself, which clock skew could make look old.
func deleteOldest(path, prefix string, keep int) error {
	others, err := matching(filepath.Dir(path), prefix+"*Z.backup")
	if err != nil {
		return err
	}
	others = slices.DeleteFunc(others, func(other string) bool { return other == path })
	// The names sort by time, so the oldest come first. path counts as one of those that remain.
	excess := max(0, len(others)+1-keep)
	for _, old := range others[:excess] {
		err = errors.Join(err, os.Remove(old))
	}
	return err
}

// deleteAbandoned deletes partial files left by killed processes.
func deleteAbandoned(dir string) error {
	partial, err := matching(dir, partialPattern)
	for _, path := range partial {
		if info, statErr := os.Stat(path); statErr == nil && time.Since(info.ModTime()) > abandonedAfter {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}

// matching returns the paths of the files in dir whose names match pattern, in the order of names.
func matching(dir, pattern string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list the backups: %w", err)
	}
	var paths []string
	for _, entry := range entries {
		if ok, err := filepath.Match(pattern, entry.Name()); err == nil && ok {
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	return paths, nil
}
