package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// asNobody runs f as an unprivileged user, even if the tests run as root.
func asNobody(t *testing.T, f func()) {
	t.Helper()
	if os.Getuid() != 0 {
		f()
		return
	}
	done := make(chan error)
	go func() {
		// The thread ends with its goroutine, since it stays locked.
		runtime.LockOSThread()
		const nobody = 65534
		err := unix.Setfsuid(nobody)
		if err == nil {
			f()
		}
		done <- err
	}()
	require.NoError(t, <-done)
}

// TestFilePermissionErrors checks that data that cannot be read is not reported as missing.
func TestFilePermissionErrors(t *testing.T) {
	const accessible, unsearchable, closed = 0o755, 0o644, 0o000
	cases := []struct {
		name  string
		modes map[string]os.FileMode // by path
		args  string
		want  string
	}{
		{"unreadable directory", map[string]os.FileMode{"n1": closed}, "check n1", "n1: permission denied: run this as"},
		{"unsearchable directory", map[string]os.FileMode{"n1": unsearchable}, "check n1", "identity.json: permission denied: run this as"},
		{"one node of a dev cluster", map[string]os.FileMode{"n2": closed}, "check .", "identity.json: permission denied: run this as"},
		{"cluster file", map[string]os.FileMode{"cluster.json": closed}, "check .", "cluster.json: permission denied: run this as"},
		{"identity file", map[string]os.FileMode{"n1/" + peer.IdentityFile: closed}, "check n1", "identity.json: permission denied: run this as"},
		{"dev lock file", map[string]os.FileMode{"dev.lock": closed}, "dev --data-dir . --api-port 1 --peer-port 9001", "dev.lock: permission denied"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			top := t.TempDir()
			for _, dir := range []string{filepath.Dir(top), top} {
				chmod(t, dir, accessible)
			}
			for _, id := range []string{"n1", "n2"} {
				chmod(t, mkdir(t, filepath.Join(top, id)), accessible)
				write(t, filepath.Join(top, id, peer.IdentityFile))
			}
			write(t, filepath.Join(top, "dev.json"))
			write(t, filepath.Join(top, "dev.lock"))
			write(t, filepath.Join(top, "cluster.json"))
			for name, mode := range c.modes {
				path := filepath.Join(top, name)
				chmod(t, path, mode)
				t.Cleanup(func() { chmod(t, path, accessible) })
			}
			args := strings.Fields(c.args)
			for i, arg := range args {
				if arg == "." || (arg == "n1" && args[0] == "check") {
					args[i] = filepath.Join(top, arg)
				}
			}
			asNobody(t, func() {
				got := invocation{}.run(args...)
				assert.Equal(t, exitFailed, got.code, "exit code")
				assert.Contains(t, got.stderr, c.want)
				assert.NotContains(t, got.stderr, "not a data directory")
			})
		})
	}
}

func chmod(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	if err := os.Chmod(path, mode); err != nil {
		t.Error(err)
	}
}

func mkdir(t *testing.T, path string) string {
	t.Helper()
	require.NoError(t, os.Mkdir(path, 0o755))
	return path
}

func write(t *testing.T, path string) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte("{}"), 0o644))
}
