package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// This file finds, creates and opens the log in a data directory, in either of its two formats. bolt.go and
// wal.go implement them.

// LogKind is the format of a log. The zero value means the format of the existing log, or
// [LogBolt] for a new one.
type LogKind string

// The kinds of logs.
const (
	// LogBolt is a raft-boltdb file, [LogFile]. A write takes two fsyncs, or four if it deletes
	// entries.
	LogBolt LogKind = "bolt"
	// LogWAL is a directory of append-only files, [WALDir]: one fdatasync for a write.
	LogWAL LogKind = "wal"
)

// LogKinds returns all kinds.
func LogKinds() []LogKind { return []LogKind{LogBolt, LogWAL} }

// name returns the name of the file or the directory in a data directory.
func (k LogKind) name() string {
	if k == LogWAL {
		return WALDir
	}
	return LogFile
}

// unfinishedLog is the suffix of the name of a log that is being created.
const unfinishedLog = ".new"

// FindLog returns the path and the kind of the log in a data directory, without changing it. If
// there is none, the error is [fs.ErrNotExist].
func FindLog(dir string) (string, LogKind, error) {
	var found []LogKind
	for _, kind := range LogKinds() {
		_, err := os.Stat(filepath.Join(dir, kind.name()))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", "", fmt.Errorf("find the log: %w", err)
		}
		if err == nil {
			found = append(found, kind)
		}
	}

	switch len(found) {
	case 0:
		return "", "", fmt.Errorf("the log in %s: %w", dir, fs.ErrNotExist)
	case 1:
		return filepath.Join(dir, found[0].name()), found[0], nil
	default:
		return "", "", &CorruptError{
			File:     filepath.Join(dir, LogFile),
			Location: "directory entry",
			Problem:  fmt.Sprintf("%s also exists, but a node has only one log", WALDir),
		}
	}
}

// findOrCreateLog returns the path and the kind of the log, and creates one if there is none. If
// the log has a different kind from the configured one, it returns a [*KindError].
func findOrCreateLog(cfg Config) (string, LogKind, error) {
	for _, kind := range LogKinds() {
		if err := os.RemoveAll(filepath.Join(cfg.Dir, kind.name()+unfinishedLog)); err != nil {
			return "", "", fmt.Errorf("remove an unfinished log: %w", err)
		}
	}

	path, kind, err := FindLog(cfg.Dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return createLog(cfg)
	case err != nil:
		return "", "", err
	case cfg.Log != "" && cfg.Log != kind:
		return "", "", &KindError{Path: path, Kind: kind, Wanted: cfg.Log}
	default:
		return path, kind, nil
	}
}

// createLog creates an empty log under a temporary name and then renames it, so an incomplete
// raft.db or wal directory always indicates corruption.
func createLog(cfg Config) (string, LogKind, error) {
	kind := cfg.Log
	if kind == "" {
		kind = LogBolt
	}

	path := filepath.Join(cfg.Dir, kind.name())
	if cfg.Initialized { // the node had a log before, so it has lost data
		return "", "", &CorruptError{File: path, Location: "directory entry", Problem: "file is missing"}
	}

	build := buildBolt
	if kind == LogWAL {
		build = buildWAL
	}

	unfinished := path + unfinishedLog
	err := build(unfinished)
	if err == nil {
		err = os.Rename(unfinished, path)
	}
	if err == nil {
		err = atomicfile.SyncDir(cfg.Dir)
	}
	if err != nil {
		return "", "", fmt.Errorf("create the log: %w", err)
	}
	return path, kind, nil
}

// LogFiles returns the relative paths of the log's files in a data directory. If they are copied in this order
// while no entry is written, the copy is consistent.
//
// A wal directory has a marker file, which names a record that the other files must contain. The marker comes
// first, so that its copy is never newer than theirs.
func LogFiles(dir string) ([]string, error) {
	path, kind, err := FindLog(dir)
	if err != nil {
		return nil, err
	}

	name := filepath.Base(path)
	if kind == LogBolt {
		return []string{name}, nil
	}

	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, fmt.Errorf("list the files of the log: %w", err)
	}

	var files []string
	for _, e := range entries {
		file := filepath.Join(name, e.Name())
		if e.Name() == wal.MarkerName {
			files = slices.Insert(files, 0, file)
			continue
		}
		files = append(files, file)
	}
	return files, nil
}

// opened is a log that was verified and opened.
type opened struct {
	backend Backend
	path    string
	scan    *scanResult
	// preallocate allocates the disk space for a change; nil if the backend cannot do that.
	preallocate func(LogChange) error
	// bytes returns the size of the log on disk.
	bytes func() int64
	// checkFiles applies [checkLinked] to the files of the log.
	checkFiles func() error
}

// openKind verifies and opens the log at path.
func openKind(path string, kind LogKind) (*opened, error) {
	if kind == LogWAL {
		return openWAL(path)
	}
	return openBolt(path)
}

// checkLinked returns a [*CorruptError] if path no longer names the opened file. Writes to that file
// still succeed, but a restart would not find them.
func checkLinked(path string, opened os.FileInfo) error {
	current, err := os.Stat(path)
	deleted := errors.Is(err, fs.ErrNotExist)
	replaced := err == nil && !os.SameFile(current, opened)
	if deleted || replaced {
		return &CorruptError{
			File:     path,
			Location: "directory entry",
			Problem:  "file was deleted, moved or replaced while in use",
		}
	}
	return nil
}

func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// scanLog verifies the log in a data directory without changing it.
func scanLog(dir string) (*scanResult, error) {
	path, kind, err := FindLog(dir)
	switch {
	case err != nil:
		return &scanResult{}, err
	case kind == LogWAL:
		return scanWAL(path)
	default:
		scan, err := scanBolt(path)
		return scan.scanResult, err
	}
}

// valid returns an error unless k is a known kind or the zero value.
func (k LogKind) valid() error {
	if k != "" && !slices.Contains(LogKinds(), k) {
		return fmt.Errorf("storage: unknown log store %q", k)
	}
	return nil
}
