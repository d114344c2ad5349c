package storage

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/crc64"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// This file lists and verifies the snapshots on disk. snapshots.go builds raft's snapshot store on it.
//
// Snapshots use the format of raft's FileSnapshotStore: a directory with the state and meta.json,
// which contains the state's checksum. An additional file holds the checksum of meta.json (RW35 in
// docs/internals/raft-workarounds.md). It is written last, so a snapshot without it is incomplete.

const (
	snapshotsDir     = "snapshots"
	metaFile         = "meta.json"
	metaSumFile      = "meta.sum"
	stateFile        = "state.bin"
	unfinishedSuffix = ".tmp" // marks the directory of a snapshot that is being written
	maxMetaBytes     = 16 << 20
	snapshotParts    = 3 // the numbers in the name of a snapshot's directory
)

// Snapshot is a snapshot on disk that is "finished": its directory no longer ends in [unfinishedSuffix]. It can still
// be corrupt, or lack its [metaSumFile].
type Snapshot struct {
	// ID is the name of the directory.
	ID string
	// Index and Term are those of the last entry in the snapshot.
	Index, Term uint64
	// Size is the size of the state in bytes.
	Size int64
	// Created is when the snapshot was started.
	Created time.Time
	// Corruption is the reason why the snapshot is not usable, or nil if it is.
	Corruption error

	meta *raft.SnapshotMeta
}

// parseSnapshot parses the name of a snapshot's directory: term, index and creation in Unix
// milliseconds.
func parseSnapshot(name string) (Snapshot, bool) {
	s := Snapshot{ID: name}
	var millis int64
	n, err := fmt.Sscanf(name, "%d-%d-%d", &s.Term, &s.Index, &millis)
	s.Created = time.UnixMilli(millis)
	parsed := err == nil && n == snapshotParts
	// Sscanf ignores trailing text such as ".tmp", so check that the numbers make up the whole name.
	return s, parsed && name == fmt.Sprintf("%d-%d-%d", s.Term, s.Index, millis)
}

// HasSnapshots reports whether a data directory has snapshots that a node would start from. It
// changes nothing.
func HasSnapshots(dir string) (bool, error) {
	found, _, err := listSnapshots(filepath.Join(dir, snapshotsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return len(found) > 0, err
}

// listSnapshots returns the finished snapshots in dir, newest first, and the names of all other
// files. It reads only the directory.
func listSnapshots(dir string) (found []Snapshot, others []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, fmt.Errorf("list the snapshots: %w", err)
	}

	for _, e := range entries {
		s, ok := parseSnapshot(e.Name())
		if !ok || !e.IsDir() {
			others = append(others, e.Name())
			continue
		}
		found = append(found, s)
	}

	slices.SortFunc(found, func(a, b Snapshot) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), b.Created.Compare(a.Created))
	})
	return found, others, nil
}

// readSnapshotMeta reads and verifies the metadata of the snapshot in dir, and returns the
// checksum that its state must have.
func readSnapshotMeta(dir string) (*raft.SnapshotMeta, []byte, error) {
	path := filepath.Join(dir, metaFile)
	raw, err := readBounded(path)
	if err != nil {
		return nil, nil, err
	}

	sum, err := readBounded(filepath.Join(dir, metaSumFile))
	if err != nil {
		return nil, nil, err
	}

	name := filepath.Base(dir)
	if string(sum) != sumMeta(name, raw) {
		return nil, nil, &CorruptError{File: path, Location: "file contents", Problem: "checksum mismatch"}
	}

	var meta struct {
		raft.SnapshotMeta
		CRC []byte
	}
	if err := json.Unmarshal(raw, &meta); err != nil || meta.ID != name {
		return nil, nil, &CorruptError{
			File:     path,
			Location: "file contents",
			Problem:  "metadata does not belong to this snapshot",
		}
	}
	return &meta.SnapshotMeta, meta.CRC, nil
}

// readBounded reads a small file. If it is missing, the error is a [*CorruptError].
func readBounded(path string) ([]byte, error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, &CorruptError{
			File:     path,
			Location: "directory entry",
			Problem:  "file is missing: the snapshot is incomplete",
		}
	}
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(io.LimitReader(f, maxMetaBytes))
	return raw, errors.Join(err, f.Close())
}

// sumMeta returns the content of metaSumFile: the CRC-32C of the name and meta.json, in hex.
func sumMeta(name string, raw []byte) string {
	sum := crc32.Update(crc32.Checksum([]byte(name+"\n"), castagnoli()), castagnoli(), raw)
	return fmt.Sprintf("%08x\n", sum)
}

// writeSum writes metaSumFile, which completes a snapshot. It may be called again for a complete snapshot. It
// then overwrites the file with the same bytes without truncating it, so a crash meanwhile does no harm.
func writeSum(dir string) error {
	raw, err := readBounded(filepath.Join(dir, metaFile))
	if err != nil {
		return err
	}

	f, err := os.OpenFile(filepath.Join(dir, metaSumFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}

	_, err = f.WriteString(sumMeta(filepath.Base(dir), raw))
	if err == nil {
		err = f.Sync()
	}

	err = errors.Join(err, f.Close())
	if err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}

// verifySnapshot reads and verifies the snapshot s, one of those in dir. It stores any error in s.Corruption.
// It also sets s.Size and, if the snapshot is usable, s.meta.
func verifySnapshot(dir string, s *Snapshot) {
	snapshotDir := filepath.Join(dir, s.ID)
	meta, crc, err := readSnapshotMeta(snapshotDir)
	if err == nil {
		s.Size = meta.Size
		err = verifyState(filepath.Join(snapshotDir, stateFile), meta.Size, crc)
	}
	if err == nil && (meta.Index != s.Index || meta.Term != s.Term) {
		err = &CorruptError{
			File:     filepath.Join(snapshotDir, metaFile),
			Location: "file contents",
			Problem:  "index or term mismatch",
		}
	}

	s.Corruption = err
	if err == nil {
		s.meta = meta
	}
}

// verifyState checks that the file at path has that size and checksum.
func verifyState(path string, size int64, crc []byte) error {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return &CorruptError{File: path, Location: "directory entry", Problem: "file is missing"}
	}
	if err != nil {
		return err
	}

	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	n, err := io.Copy(sum, f)
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("read the snapshot %s: %w", path, err)
	}
	if n != size {
		return &CorruptError{
			File:     path,
			Location: fmt.Sprintf("offset %d", min(n, size)),
			Problem:  fmt.Sprintf("file has %d bytes, expected %d", n, size),
		}
	}

	if !bytes.Equal(sum.Sum(nil), crc) {
		return &CorruptError{File: path, Location: "file contents", Problem: "checksum mismatch"}
	}
	return nil
}

// isUnfinished reports whether a directory has an unfinished snapshot, by its name.
func isUnfinished(name string) bool { return strings.HasSuffix(name, unfinishedSuffix) }
