//go:build unix

package supervisor

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissingInterpreterIsNotAMissingScript(t *testing.T) {
	path := filepath.Join(t.TempDir(), "job.sh")
	// A child that another test forks must not inherit the open script, which would make it busy.
	syscall.ForkLock.RLock()
	err := os.WriteFile(path, []byte("#!/bin/sh\r\n"), 0o700)
	syscall.ForkLock.RUnlock()
	require.NoError(t, err)

	_, err = startCommand([]string{path}, nil)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.ErrorContains(t, err, "CRLF")
}
