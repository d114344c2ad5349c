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

// findBinary locates or builds the node binary, and returns a cleanup function. It announces a
// build on w.
func (c *runConfig) findBinary(ctx context.Context, w io.Writer) (release func(), err error) {
	release = func() {}
	if c.oldBinary != "" {
		c.oldBinary, err = existing(c.oldBinary)
		if err != nil {
			return release, usagef("--old-binary: %v", err)
		}
	}

	given := c.leasenode
	if c.node == chaosNode {
		given = c.chaosnode
	}
	if given != "" {
		c.binary, err = existing(given)
		if err != nil {
			return release, usagef("--%s: %v", c.node, err)
		}
		return release, nil
	}

	self, err := os.Executable()
	if err != nil || c.node == chaosNode {
		c.binary = self
		return release, err
	}
	// Prefer a binary of the same version as the harness to the one in PATH.
	c.binary, err = exec.LookPath(filepath.Join(filepath.Dir(self), realNode))
	if err == nil {
		return release, nil
	}

	if _, err := os.Stat(nodePackage); err == nil {
		return c.buildBinary(ctx, w)
	}
	c.binary, err = exec.LookPath(realNode)
	if err != nil {
		return release, usagef("leasenode is neither in %s nor in PATH: install it, or pass --leasenode",
			filepath.Dir(self))
	}
	return release, nil
}

// buildBinary builds leasenode in a temporary directory, which release removes.
func (c *runConfig) buildBinary(ctx context.Context, w io.Writer) (release func(), err error) {
	dir, err := os.MkdirTemp("", "leasenode-chaos-bin-")
	if err != nil {
		return func() {}, err
	}
	release = func() { _ = os.RemoveAll(dir) }
	fmt.Fprintln(w, "leasenode-chaos: building leasenode; the first time, this takes about two minutes")
	if out, err := exec.CommandContext(ctx, "go", "build", "-o", dir, nodePackage).CombinedOutput(); err != nil {
		release()
		return release, fmt.Errorf("build leasenode: %w\n%sif Go is not installed, pass a binary with --leasenode",
			err, out)
	}
	c.binary = filepath.Join(dir, realNode)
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
