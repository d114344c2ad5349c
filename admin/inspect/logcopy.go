package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// logCopy reads the entries of a node's log. Package storage writes to a log when it opens it, and the original
// must not change. So this is a copy, in a temporary directory.
type logCopy struct {
	stores *storage.Stores
	// first and last are its range, both 0 if it is empty.
	first, last uint64
	terms       []termRun // ascending; the term of every entry, without reading it again
}

// termRun is the start of a run of entries with the same term.
type termRun struct{ from, term uint64 }

// copyLog copies and opens the log of n, which must be intact.
func copyLog(ctx context.Context, n *dataDir) (*logCopy, error) {
	dir := filepath.Join(n.scratch, "log")
	if err := os.MkdirAll(filepath.Join(dir, snapshotsDir), 0o700); err != nil {
		return nil, fmt.Errorf("copy the log: %w", err)
	}
	if err := copyFile(ctx, n.logPath(), filepath.Join(dir, storage.LogFile)); err != nil {
		return nil, fmt.Errorf("copy the log: %w", err)
	}
	// Only a node that has crashed needs its journal.
	err := copyFile(ctx, n.path(storage.JournalFile), filepath.Join(dir, storage.JournalFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("copy the log: %w", err)
	}

	// storage.Open rejects a truncated log unless a snapshot has the entries before it.
	for _, s := range n.stored.Snapshots {
		if s.Corruption != nil {
			continue
		}
		if err := copySnapshot(ctx, n.path(snapshotsDir, s.ID), filepath.Join(dir, snapshotsDir, s.ID)); err != nil {
			return nil, fmt.Errorf("copy the log: %w", err)
		}
	}

	stores, err := storage.Open(storage.Config{
		Dir:       dir,
		Logger:    hclog.NewNullLogger(),
		Registry:  prometheus.NewRegistry(),
		OnFailure: func(error) {}, // the caller of the store gets the error too
		OnHang:    func(error) {},
		IsLeader:  func() bool { return false },
		Wake:      make(chan time.Time), // never fires, which disables the watchdog for hung disks
	})
	if err != nil {
		return nil, fmt.Errorf("open the copy of the log: %w", err)
	}

	l := &logCopy{stores: stores, first: n.stored.First, last: n.stored.Last}
	if err := l.readTerms(ctx); err != nil {
		return nil, errors.Join(err, l.close())
	}
	return l, nil
}

func (l *logCopy) close() error {
	if err := l.stores.Close(); err != nil {
		return fmt.Errorf("close the copy of the log: %w", err)
	}
	return nil
}

// copyFile copies a file to a new one. It stops when ctx is done.
func copyFile(ctx context.Context, from, to string) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()

	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	const chunkBytes = 16 << 20
	for ctx.Err() == nil {
		_, err := io.CopyN(out, in, chunkBytes)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// copySnapshot copies a snapshot's directory. The state is large, and package storage only reads it, so it gets a
// symlink instead of a copy.
func copySnapshot(ctx context.Context, from, to string) error {
	absolute, err := filepath.Abs(from)
	if err != nil {
		return err
	}
	files, err := os.ReadDir(absolute)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, f := range files {
		source := filepath.Join(absolute, f.Name())
		target := filepath.Join(to, f.Name())
		if f.Name() == snapshotFile {
			err = os.Symlink(source, target)
		} else if !f.IsDir() {
			err = copyFile(ctx, source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Limits on the log entries held in memory.
const (
	maxChunkEntries = 512
	maxChunkBytes   = 4 << 20
)

// forEach calls f with the entries from low to high, in chunks.
func (l *logCopy) forEach(ctx context.Context, low, high uint64, f func([]*raft.Log) error) error {
	var chunk []*raft.Log
	size := 0
	for i := low; i <= high; i++ {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		entry := new(raft.Log)
		if err := l.stores.Logs.GetLog(i, entry); err != nil {
			return fmt.Errorf("read entry %d: %w", i, err)
		}
		chunk = append(chunk, entry)
		size += len(entry.Data)
		hasRoom := len(chunk) < maxChunkEntries && size < maxChunkBytes
		if i < high && hasRoom {
			continue
		}
		if err := f(chunk); err != nil {
			return err
		}
		chunk, size = nil, 0
	}
	return nil
}

// readTerms fills l.terms with the indexes at which the term changes.
func (l *logCopy) readTerms(ctx context.Context) error {
	if l.last == 0 {
		return nil
	}
	return l.forEach(ctx, l.first, l.last, func(entries []*raft.Log) error {
		for _, e := range entries {
			if len(l.terms) == 0 || l.terms[len(l.terms)-1].term != e.Term {
				l.terms = append(l.terms, termRun{from: e.Index, term: e.Term})
			}
		}
		return nil
	})
}

// termAt returns the term of the entry at index; false if the log does not have it.
func (l *logCopy) termAt(index uint64) (uint64, bool) {
	if index < l.first || index > l.last || l.last == 0 {
		return 0, false
	}
	term := uint64(0)
	for _, run := range l.terms {
		if run.from > index {
			break
		}
		term = run.term
	}
	return term, true
}
