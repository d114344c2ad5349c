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
	// abandonedAfter is how old such a file is when its writer was certainly killed.
	abandonedAfter = 24 * time.Hour
)

// SaveIn writes a backup as [Save] does, to a new file in dir, and returns its path. The name has
// the cluster and the time. Then it deletes the oldest backups of the same cluster that have such
// names in dir, until keep are left; 0 keeps all. A cluster that is founded in place of a lost one
// so deletes no backup of that.
func SaveIn(dir string, keep int, write func(io.Writer) error) (path string, b Summary, err error) {
	if err := deleteAbandoned(dir); err != nil {
		return "", Summary{}, err
	}
	b, err = save(dir, write, func(b Summary) string {
		path = filepath.Join(dir, namePrefix(b)+b.Created.UTC().Format("20060102T150405Z")+".backup")
		return path
	})
	if err != nil || keep == 0 {
		return path, b, err
	}
	return path, b, deleteOldest(path, namePrefix(b), keep)
}

// namePrefix returns the beginning of the names that SaveIn gives to the backups of a cluster. A node
// says what its id is, so only letters and digits are taken.
func namePrefix(b Summary) string {
	id := strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' || r >= 'a' && r <= 'z' {
			return r
		}
		return -1
	}, b.ClusterID)
	return fmt.Sprintf("leasenode-%.8s-", id)
}

// deleteOldest deletes the oldest backups in the directory of path whose names begin with prefix,
// until keep are left, and never that at path: the clocks of two nodes may differ.
func deleteOldest(path, prefix string, keep int) error {
	others, err := matching(filepath.Dir(path), prefix+"*Z.backup")
	if err != nil {
		return err
	}
	others = slices.DeleteFunc(others, func(other string) bool { return other == path })
	for _, old := range others[:max(0, len(others)+1-keep)] {
		err = errors.Join(err, os.Remove(old))
	}
	return err
}

// deleteAbandoned deletes what is left of backups whose writers were killed.
func deleteAbandoned(dir string) error {
	partial, err := matching(dir, partialPattern)
	for _, path := range partial {
		if info, fault := os.Stat(path); fault == nil && time.Since(info.ModTime()) > abandonedAfter {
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
