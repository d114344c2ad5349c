package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// WriteBackup writes a backup from the data directory of a stopped node. It fails if the directory has any
// problem.
//
// It applies the whole log, including any entries at the end that were never committed. A grant among them is
// harmless, because a restore ends all leases and raises all epochs.
func WriteBackup(ctx context.Context, dir string, w io.Writer) (err error) {
	dirs, err := FindDirs(dir)
	if err != nil {
		return err
	}
	if len(dirs) != 1 {
		return fmt.Errorf("%s contains %d data directories (%s): choose the most up-to-date one (see leasenode check)",
			dir, len(dirs), strings.Join(dirs, ", "))
	}

	unlock, err := lockAll(dirs)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	scratch, err := os.MkdirTemp("", "leasenode-backup-")
	if err != nil {
		return fmt.Errorf("create a temporary directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()

	n, err := readDataDir(ctx, dirs[0], scratch)
	if err != nil {
		return fmt.Errorf("read %s: %w", dir, err)
	}
	defer func() { err = errors.Join(err, n.close()) }()
	return n.writeBackup(ctx, w)
}

// writeBackup rebuilds the state of n from its snapshot and log, and writes it to w.
func (n *dataDir) writeBackup(ctx context.Context, w io.Writer) error {
	if n.empty || n.stored == nil || n.identity == nil { // no data, no log, or no valid identity file
		if len(n.problems) > 0 {
			return n.unusable()
		}
		return fmt.Errorf("no node data in %s", n.report.Dir)
	}

	r, err := n.newReplay(endOfLog)
	if errors.Is(err, errNoBase) {
		return n.unusable()
	}
	if err != nil {
		return err
	}
	err = r.finish(ctx)
	if err == nil && len(n.problems) > 0 {
		err = n.unusable()
	}

	if err == nil {
		err = r.state.WriteBackup(w, fsm.BackupInfo{
			ClusterID: n.identity.ClusterID(),
			Node:      n.report.ID,
			Created:   time.Now().UTC(),
		})
	}
	return errors.Join(err, r.close())
}

// unusable returns an error with the first problem of the directory.
func (n *dataDir) unusable() error {
	problem := "the first log entries are missing and there is no snapshot"
	if len(n.problems) > 0 {
		problem = n.problems[0].Message
		if n.problems[0].Kind == Unsupported { // the binary is at fault, not the directory
			return fmt.Errorf("cannot back up %s: %s", n.report.Dir, problem)
		}
	}
	return fmt.Errorf("cannot back up %s: %s; use another node's directory (leasenode check compares them)",
		n.report.Dir, problem)
}
