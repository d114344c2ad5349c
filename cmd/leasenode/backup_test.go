package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBackupRecognizesALinkToStdout(t *testing.T) {
	dir := t.TempDir()
	stdout, err := os.Create(filepath.Join(dir, "out"))
	require.NoError(t, err)
	defer func() { _ = stdout.Close() }()
	require.NoError(t, os.Symlink("out", filepath.Join(dir, "link")))
	a := &app{process: process{stdout: stdout}}
	for name, want := range map[string]bool{"link": true, "absent": false, ".": false} {
		assert.Equal(t, want, a.isStdout(filepath.Join(dir, name)), "isStdout of "+name)
	}
}
