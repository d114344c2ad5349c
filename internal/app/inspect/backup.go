package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// WriteBackup writes a backup of the state that a start of the stopped node in dir would build, with
// all entries of its log: the last ones may not have been committed, and do no harm. It refuses a
// directory in which anything is wrong.
func WriteBackup(ctx context.Context, dir string, w io.Writer) (err error) {
	dirs, err := findDataDirs([]string{dir})
	if err != nil {
		return err
	}
	if len(dirs) != 1 {
		return fmt.Errorf("%s has %d data directories (%s): choose the one that is furthest (leasenode check)", dir, len(dirs), strings.Join(dirs, ", "))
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

func (n *dataDir) writeBackup(ctx context.Context, w io.Writer) error {
	if n.empty || n.report == nil || n.identity == nil {
		return fmt.Errorf("%s has no data of a node", n.Dir)
	}
	r, err := n.newReplay(math.MaxUint64)
	if err != nil {
		return err
	}
	if r == nil {
		return n.unusable()
	}
	if err = r.finish(ctx); err == nil && len(n.problems) > 0 {
		err = n.unusable()
	}
	if err == nil {
		err = r.state.WriteBackup(w, fsm.BackupInfo{ClusterID: n.identity.ClusterID(), Node: n.ID, Created: time.Now().UTC()})
	}
	return errors.Join(err, r.close())
}

// unusable returns an error with the first problem of the directory.
func (n *dataDir) unusable() error {
	problem := "the log has no beginning, and there is no snapshot"
	if len(n.problems) > 0 {
		problem = n.problems[0].Message
	}
	return fmt.Errorf("%s cannot be saved: %s; use the directory of another node (leasenode check compares them)", n.Dir, problem)
}
