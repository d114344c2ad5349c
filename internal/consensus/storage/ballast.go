package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// BallastFile is the file in a data directory that reserves disk space. It is deleted when the
// disk is completely full, so that a node can still write its identity and its vote.
const BallastFile = "ballast"

const (
	ballastBytes = 4 << 20
	// minStartBytes is the free space that a start needs.
	minStartBytes      = 1 << 20
	spaceCheckInterval = time.Second
)

// ballast manages the ballast file. Only one goroutine at a time calls its methods.
type ballast struct {
	dir string
	// exists is set once the file is known to exist.
	exists bool
}

func (s *ballast) path() string { return filepath.Join(s.dir, BallastFile) }

// create creates the file, if it does not exist with its full size.
func (s *ballast) create() error {
	if s.exists {
		return nil
	}
	info, err := os.Stat(s.path())
	if err == nil && info.Size() == ballastBytes {
		s.exists = true
		return nil
	}

	f, err := os.OpenFile(s.path(), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(allocate(f, ballastBytes), f.Close()); err != nil {
		return errors.Join(err, os.Remove(s.path()))
	}
	s.exists = true
	return nil
}

// release deletes the file, and reports whether there was one.
func (s *ballast) release() (bool, error) {
	s.exists = false
	err := os.Remove(s.path())
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// CheckSpace returns a [*SmallDiskError] if there is too little disk space for the first write to a
// new log. Call it before bootstrapping or joining a cluster. It uses cfg.Dir, cfg.Free and
// cfg.Reserve.
func CheckSpace(cfg Config) error {
	cfg = cfg.withDefaults()
	free, err := cfg.Free(cfg.Dir)
	if err != nil {
		return fmt.Errorf("determine the free space in %s: %w", cfg.Dir, err)
	}
	// Require the same margin above the reserve that a full disk needs before it accepts writes again.
	if needed := cfg.Reserve + slack(cfg.Reserve); free < needed {
		return &SmallDiskError{Dir: cfg.Dir, Free: free, Needed: needed}
	}
	return nil
}

// WaitForSpace waits until the disk has enough space to start, deleting the ballast file if needed.
// Call it before any write, so that a node with a full disk waits instead of crash-looping. It uses
// cfg.Dir, cfg.Logger and cfg.Free, and fails if ctx is done or the free space cannot be
// determined.
func WaitForSpace(ctx context.Context, cfg Config) error {
	cfg = cfg.withDefaults()
	ticker := time.NewTicker(spaceCheckInterval)
	defer ticker.Stop()
	warned := false
	needed := uint64(minStartBytes)
	if sizeOf(filepath.Join(cfg.Dir, LogFile)) > 0 { // a new node has more; see [CheckSpace]
		needed += uint64(max(0, int64(cfg.JournalBytes)-sizeOf(filepath.Join(cfg.Dir, JournalFile))))
	}
	for {
		free, err := cfg.Free(cfg.Dir)
		if err != nil {
			return fmt.Errorf("determine the free space in %s: %w", cfg.Dir, err)
		}
		if free >= needed {
			return nil
		}

		released, err := (&ballast{dir: cfg.Dir}).release()
		if released {
			cfg.Logger.Warn("disk full: deleting the ballast file", "dir", cfg.Dir)
			continue
		}
		if !warned {
			warned = true
			details := []any{"dir", cfg.Dir, "free", free, "needed", needed}
			if err != nil { // else there is no ballast file
				details = append(details, "error", err)
			}
			cfg.Logger.Warn("disk full: waiting for free space before starting", details...)
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for space in %s: %w", cfg.Dir, context.Cause(ctx))
		case <-ticker.C:
		}
	}
}

// fill allocates disk space where fallocate is not available. It writes random bytes, because a file system
// could compress zeros.
func fill(f *os.File, size int64) error {
	if _, err := io.CopyN(f, rand.Reader, size); err != nil {
		return err
	}
	return f.Sync()
}
