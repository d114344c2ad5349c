package inspect

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// Dirs verifies the given data directories (see [FindDirs]) and reports problems in the result. A missing or empty
// directory, such as data/n2, is a problem if another node lists n2 as a member. Dirs returns an error if a directory
// is unreadable or in use, or if none has any data.
func Dirs(ctx context.Context, dirs []string) (result Result, err error) {
	unlock, err := lockAll(dirs)
	if err != nil {
		return Result{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()

	scratch, err := os.MkdirTemp("", "leasenode-check-")
	if err != nil {
		return Result{}, fmt.Errorf("create a temporary directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	var nodes []*dataDir
	defer func() {
		for _, n := range nodes {
			err = errors.Join(err, n.close())
		}
	}()

	for i, dir := range dirs {
		n, err := readDataDir(ctx, dir, filepath.Join(scratch, strconv.Itoa(i)))
		if err != nil {
			return Result{}, fmt.Errorf("check %s: %w", dir, err)
		}
		nodes = append(nodes, n)
	}
	return examine(ctx, nodes)
}

// examine finds the latest log entry that the nodes have in common, rebuilds the state of each node, and
// compares the hashes of those states at that entry. It also checks each node's identity against what its peers have
// recorded about it.
func examine(ctx context.Context, nodes []*dataDir) (Result, error) {
	if !anyData(nodes) {
		return Result{}, fmt.Errorf("no node data in %s", nodes[0].report.Dir)
	}
	c, err := compareLogs(ctx, nodes)
	if err != nil {
		return Result{}, err
	}
	for _, n := range nodes {
		if err := n.buildState(ctx, c.indexFor(n)); err != nil {
			return Result{}, fmt.Errorf("build the state of %s: %w", n.report.Dir, err)
		}
		n.reportWitnesses()
		n.reportShortLog()
	}
	compareIdentities(nodes)
	c.compareStates()
	return resultOf(nodes, c), nil
}

func anyData(nodes []*dataDir) bool {
	for _, n := range nodes {
		if !n.empty {
			return true
		}
	}
	return false
}
