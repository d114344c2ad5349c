package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestBackupRecognizesALinkToStdout(t *testing.T) {
	dir := t.TempDir()
	stdout, err := os.Create(filepath.Join(dir, "out"))
	require.NoError(t, err)
	defer func() { _ = stdout.Close() }()
	require.NoError(t, os.Symlink("out", filepath.Join(dir, "link")))
	a := &app{stdout: stdout}
	for name, want := range map[string]bool{"link": true, "absent": false, ".": false} {
		assert.Equal(t, want, a.isStdout(filepath.Join(dir, name)), "isStdout of "+name)
	}
}

// A client switches to a cluster that claims to be the successor of its own, which may still be running.
func TestBackupRestoreAttractsNoClients(t *testing.T) {
	t.Parallel()
	production, trial := startDev(t, 1), startDev(t, 1)
	file := filepath.Join(t.TempDir(), "backup")
	var status statusJSON
	production.runJSON(t, &status, "status")
	require.Equal(t, exitOK, production.client(t, "backup", "save", file).code)
	restored := trial.client(t, "backup", "restore", file, "--no-holders-left")
	require.Equal(t, exitOK, restored.code)

	c, err := client.Dial([]string{trial.endpoints()}, client.WithClusterID(status.ClusterID))
	require.NoError(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	_, err = c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	var wrong *lease.WrongClusterError
	require.ErrorAs(t, err, &wrong)
	require.False(t, wrong.Successor)
	require.Contains(t, restored.stderr, "init --restore")
}
