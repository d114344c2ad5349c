package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
)

// nodePackage is the source of leasenode, relative to the root of a clone.
const nodePackage = "./cmd/leasenode"

// findBinary sets c.binary to the program that runs the nodes. Unless a flag gives its path, that is:
//
//   - for chaosnode, the harness itself;
//   - for leasenode, the binary next to the harness, or else one built from the source in the current
//     directory, or else the one in PATH.
//
// It announces a build on w, and cleanup removes what was built. It also makes c.oldBinary absolute.
func (c *runConfig) findBinary(ctx context.Context, w io.Writer) (cleanup func(), err error) {
	cleanup = func() {}
	if c.oldBinary != "" {
		c.oldBinary, err = existing(c.oldBinary)
		if err != nil {
			return cleanup, usagef("--old-binary: %v", err)
		}
	}

	given := c.leasenode
	if c.node == chaosNode {
		given = c.chaosnode
	}
	if given != "" {
		c.binary, err = existing(given)
		if err != nil {
			return cleanup, usagef("--%s: %v", c.node, err)
		}
		return cleanup, nil
	}

	self, err := os.Executable()
	if err != nil {
		return cleanup, err
	}
	if c.node == chaosNode {
		c.binary = self
		return cleanup, nil
	}

	// Prefer a binary of the same version as the harness to the one in PATH.
	c.binary, err = exec.LookPath(filepath.Join(filepath.Dir(self), realNode))
	if err == nil {
		return cleanup, nil
	}

	if _, err := os.Stat(nodePackage); err == nil {
		return c.buildBinary(ctx, w)
	}
	c.binary, err = exec.LookPath(realNode)
	if err != nil {
		return cleanup, usagef("leasenode is neither in %s nor in PATH: install it, or pass --leasenode",
			filepath.Dir(self))
	}
	return cleanup, nil
}

// buildBinary builds leasenode in a temporary directory, which cleanup removes.
func (c *runConfig) buildBinary(ctx context.Context, w io.Writer) (cleanup func(), err error) {
	dir, err := os.MkdirTemp("", "leasenode-chaos-bin-")
	if err != nil {
		return func() {}, err
	}
	cleanup = func() { _ = os.RemoveAll(dir) }
	fmt.Fprintln(w, "leasenode-chaos: building leasenode; the first time, this takes a few minutes")
	if out, err := exec.CommandContext(ctx, "go", "build", "-o", dir, nodePackage).CombinedOutput(); err != nil {
		cleanup()
		return cleanup, fmt.Errorf("build leasenode: %w\n%sif Go is not installed, pass a binary with --leasenode",
			err, out)
	}
	c.binary = filepath.Join(dir, realNode)
	return cleanup, nil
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
