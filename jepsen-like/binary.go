package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
)

// findBinary locates or builds the node binary, and returns a cleanup function. It announces a
// build on w.
func (c *runConfig) findBinary(ctx context.Context, w io.Writer) (release func(), err error) {
	release = func() {}
	if len(c.endpoints) > 0 {
		return release, nil
	}
	if c.oldBinary != "" {
		if c.oldBinary, err = existing(c.oldBinary); err != nil {
			return release, usagef("--old-binary: %v", err)
		}
	}
	given := map[string]string{realNode: c.leasenode, chaosNode: c.chaosnode}[c.node]
	if given != "" {
		if c.binary, err = existing(given); err != nil {
			return release, usagef("--%s: %v", c.node, err)
		}
		return release, nil
	}
	dir, err := os.MkdirTemp("", "leasenode-chaos-bin-")
	if err != nil {
		return release, err
	}
	release = func() { _ = os.RemoveAll(dir) }
	fmt.Fprintln(w, "jepsen-like: building the node binaries; the first time, this takes about a minute")
	binaries, err := cluster.Build(ctx, dir)
	if err != nil {
		release()
		return release, fmt.Errorf("%w\nif Go is not installed, pass a binary with --%s", err, c.node)
	}
	c.binary = binaries.Leasenode
	if c.node == chaosNode {
		c.binary = binaries.Chaosnode
	}
	return release, nil
}

// existing returns the absolute path of a file that exists.
func existing(path string) (string, error) {
	if _, err := os.Stat(path); err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// brokenNames returns the valid values of --broken.
func brokenNames() []string {
	var names []string
	for _, mode := range faulty.Modes() {
		names = append(names, mode.Name)
	}
	return names
}
