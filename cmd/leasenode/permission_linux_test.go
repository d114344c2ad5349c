package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"golang.org/x/sys/unix"
)

// asNobody runs f as a user without special rights, also if the tests run as root.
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
		err := unix.Setfsuid(65534)
		if err == nil {
			f()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// TestWithoutPermission checks that data that cannot be read is not reported as missing.
func TestWithoutPermission(t *testing.T) {
	const whole, unsearchable, closed = 0o755, 0o644, 0o000
	cases := []struct {
		name  string
		modes map[string]os.FileMode // of what is changed
		args  string
		want  string
	}{
		{"the directory", map[string]os.FileMode{"n1": closed}, "check n1", "n1: permission denied: run this as"},
		{"its content", map[string]os.FileMode{"n1": unsearchable}, "check n1", "identity.json: permission denied: run this as"},
		{"a node of a folder", map[string]os.FileMode{"n2": closed}, "check .", "identity.json: permission denied: run this as"},
		{"who is in the folder", map[string]os.FileMode{"cluster.json": closed}, "check .", "cluster.json: permission denied: run this as"},
		{"its identity", map[string]os.FileMode{"n1/" + peer.IdentityFile: closed}, "check n1", "identity.json: permission denied: run this as"},
		{"the lock of dev", map[string]os.FileMode{"dev.lock": closed}, "dev --data-dir . --api-port 1 --peer-port 9001", "dev.lock: permission denied"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			top := t.TempDir()
			for _, dir := range []string{filepath.Dir(top), top} {
				chmod(t, dir, whole)
			}
			for _, id := range []string{"n1", "n2"} {
				chmod(t, mkdir(t, filepath.Join(top, id)), whole)
				write(t, filepath.Join(top, id, peer.IdentityFile))
			}
			write(t, filepath.Join(top, "dev.json"))
			write(t, filepath.Join(top, "dev.lock"))
			write(t, filepath.Join(top, "cluster.json"))
			for name, mode := range c.modes {
				path := filepath.Join(top, name)
				chmod(t, path, mode)
				t.Cleanup(func() { chmod(t, path, whole) })
			}
			args := strings.Fields(c.args)
			for i, arg := range args {
				if arg == "." || arg == "n1" && args[0] == "check" {
					args[i] = filepath.Join(top, arg)
				}
			}
			asNobody(t, func() {
				got := invocation{}.run(args...)
				if got.code != exitFailed || !strings.Contains(got.stderr, c.want) || strings.Contains(got.stderr, "not a data directory") {
					t.Errorf("%+v", got)
				}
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
	if err := os.Mkdir(path, 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func write(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path, []byte("{}"), 0o644); err != nil {
		t.Fatal(err)
	}
}
