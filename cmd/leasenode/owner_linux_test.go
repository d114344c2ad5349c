package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
)

// Root runs each command that writes files for a service, on a directory of another user. Each must fail, and change
// nothing.
func TestRootLeavesNoFilesInTheDirectoryOfAnotherUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a directory to another user")
	}
	dir := t.TempDir()
	require.Equal(t, exitOK, invocation{}.run("cert", "init", "--dir", dir).code)
	require.NoError(t, os.Chown(dir, 65534, 65534))
	before := filesIn(t, dir)
	store, _ := pausedStore()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout) // ends a node that has started
	defer cancel()
	i := invocation{ctx: ctx, cluster: fakeCluster{Store: store}}
	for _, args := range []string{
		"cert init --dir DIR/new/ca",
		"cert node n1 host --dir DIR",
		"cert token dashboard --dir DIR",
		"serve --id n1 --data-dir DIR --cluster n1=127.0.0.1:1 --peer-addr 127.0.0.1:1 --api-addr 127.0.0.1:2",
		"database adopt notes --sqlite DIR --yes",
	} {
		got := i.run(strings.Fields(strings.ReplaceAll(args, "DIR", dir))...)
		assert.Equal(t, exitFailed, got.code, args)
		assert.Contains(t, got.stderr, dir+" belongs to user", args)
		assert.Equal(t, before, filesIn(t, dir), args)
	}
}

// The test is not parallel, because the umask belongs to the process.
func TestCertificateIsReadableDespiteTheUmask(t *testing.T) {
	dir := t.TempDir()
	defer syscall.Umask(syscall.Umask(0o077))
	require.Equal(t, exitOK, invocation{}.run("cert", "init", "--dir", dir).code)
	info, err := os.Stat(filepath.Join(dir, certs.CAFile))
	require.NoError(t, err)
	assert.Equal(t, os.FileMode(0o644), info.Mode())
}
