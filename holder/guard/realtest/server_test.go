package realtest_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// findBinary looks for name on PATH, and then in the last directory that matches a pattern. It
// skips the test if there is none.
func findBinary(t testing.TB, name string, patterns ...string) string {
	t.Helper()
	if path, err := exec.LookPath(name); err == nil {
		path, err = filepath.EvalSymlinks(path)
		if err == nil {
			return path
		}
	}
	for _, pattern := range patterns {
		found, err := filepath.Glob(filepath.Join(pattern, name))
		if err != nil {
			t.Fatal(err)
		}
		if len(found) > 0 {
			return slices.MaxFunc(found, func(a, b string) int { return len(a) - len(b) + strings.Compare(a, b) })
		}
	}
	t.Skipf("%s is not installed", name)
	return ""
}

// server is a database server with its own directory.
type server struct {
	dir string
	as  *syscall.Credential // nil for the user who runs the test
}

// newServer creates a server's directory. Databases do not run as root, so root uses the user
// nobody.
func newServer(t testing.TB) server {
	t.Helper()
	dir, err := os.MkdirTemp("", "guard") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	s := server{dir: dir}
	if os.Getuid() != 0 {
		return s
	}
	nobody, err := user.Lookup("nobody")
	if err != nil {
		t.Fatal(err)
	}
	uid, err1 := strconv.Atoi(nobody.Uid)
	gid, err2 := strconv.Atoi(nobody.Gid)
	if err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}
	if err := os.Chown(dir, uid, gid); err != nil {
		t.Fatal(err)
	}
	s.as = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return s
}

func (s server) command(ctx context.Context, path string, args ...string) (*exec.Cmd, *bytes.Buffer) {
	cmd := exec.CommandContext(ctx, path, args...)
	var output bytes.Buffer
	cmd.Dir = s.dir
	cmd.Stdout = &output
	cmd.Stderr = &output
	cmd.Env = append(os.Environ(), "HOME="+s.dir, "TMPDIR="+s.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.as, Pdeathsig: syscall.SIGKILL}
	return cmd, &output
}

// run runs a command to completion.
func (s server) run(t testing.TB, path string, args ...string) {
	t.Helper()
	cmd, output := s.command(t.Context(), path, args...)
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v\n%s", filepath.Base(path), err, output)
	}
}

// start runs the server until the test ends, and waits until it is ready.
func (s server) start(t testing.TB, ready func(context.Context) error, path string, args ...string) {
	t.Helper()
	cmd, output := s.command(context.WithoutCancel(t.Context()), path, args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(ended)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGQUIT)
		select {
		case <-ended:
		case <-time.After(time.Minute):
			_ = cmd.Process.Kill()
			<-ended
		}
	})
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) {
		err := ready(t.Context())
		if err == nil {
			return
		}
		select {
		case <-ended:
			t.Fatalf("%s exited:\n%s", filepath.Base(path), output)
		default:
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s is not ready: %v", filepath.Base(path), err)
		}
	}
}
