package proccluster_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startScript runs a shell script. Its log already contains an error from a previous run.
func startScript(t *testing.T, script string) *proccluster.Process {
	t.Helper()
	log := filepath.Join(t.TempDir(), "node.log")
	require.NoError(t, os.WriteFile(log, []byte("leasenode: error from a previous run\n"), 0o600))
	p, err := proccluster.Start(proccluster.Command{
		Name: "n1", Path: "/bin/sh", Args: []string{"-c", script}, Log: log,
		Env: []string{"LEASENODE_DIAL=n1=h:1", "KEPT=yes", "PATH=" + os.Getenv("PATH")},
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Kill() })
	return p
}

func TestExitReason(t *testing.T) {
	for script, want := range map[string]string{
		"exit 3": "exit status 3",
		"echo 'leasenode: the disk is full'; echo 'x [INFO] n1: bye'; exit 1": "exit status 1; last logged error: leasenode: the disk is full",
		"echo 'x [ERROR] n1: bad'; kill -9 $$":                                "signal: killed",
	} {
		p := startScript(t, script)
		<-p.Done()
		assert.Equal(t, want, p.ExitReason(), script)
	}
}

// TestEnvironment checks that a child inherits the parent pipe, but no LEASENODE_ settings.
func TestEnvironment(t *testing.T) {
	p := startScript(t, `echo "$LEASENODE_DIAL,$KEPT,$`+parentpipe.Env+`"`)
	<-p.Done()
	assert.Equal(t, ",yes,3\n", p.Output(), "output")
}

func TestLastLines(t *testing.T) {
	p := startScript(t, "echo a; echo b; echo c >&2; echo")
	<-p.Done()
	assert.Equal(t, "b\nc", p.LastLines(2), "two lines")
	assert.Equal(t, "a\nb\nc", p.LastLines(9), "all lines")
}

func TestStopKillsAfterTimeout(t *testing.T) {
	p := startScript(t, `trap '' TERM; echo ready; while :; do sleep 0.05; done`)
	for deadline := time.Now().Add(polltest.Limit()); p.Output() != "ready\n"; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the script is not ready: %s", p.Output())
		}
	}
	assert.ErrorContains(t, p.Stop(100*time.Millisecond), "n1 did not stop within 100ms and was killed")
	if p.Running() || !errors.Is(syscall.Kill(p.PID(), 0), syscall.ESRCH) {
		t.Error("process is still running after Stop")
	}
}

func TestStopAndKillAreIdempotent(t *testing.T) {
	p := startScript(t, `exec sleep 60`)
	for range 2 {
		assert.NoError(t, p.Stop(time.Minute))
		assert.NoError(t, p.Kill())
	}
	assert.Equal(t, "signal: terminated", p.ExitReason(), "exit reason")
}

// TestPipes checks that stderr goes to the log when stdin and stdout are redirected.
func TestPipes(t *testing.T) {
	childIn, in, err1 := os.Pipe()
	out, childOut, err2 := os.Pipe()
	require.NoError(t, errors.Join(err1, err2))
	defer out.Close()
	p, err := proccluster.Start(proccluster.Command{
		Name: "n1", Path: "/bin/sh", Args: []string{"-c", "read word; echo got $word; echo trouble >&2"},
		Log: filepath.Join(t.TempDir(), "log"), Stdin: childIn, Stdout: childOut,
	})
	_, _ = childIn.Close(), childOut.Close()
	require.NoError(t, err)
	if _, err := in.WriteString("it\n"); err != nil {
		t.Error(err)
	}
	_ = in.Close()
	<-p.Done()
	text := make([]byte, 100)
	n, err := out.Read(text)
	assert.NoError(t, err)
	assert.Equal(t, "got it\n", string(text[:n]), "standard output")
	assert.Equal(t, "trouble\n", p.Output(), "log")
}

// TestRotateLog checks that the newest lines are kept, in two files, while the process keeps
// writing.
func TestRotateLog(t *testing.T) {
	childIn, in, err := os.Pipe()
	require.NoError(t, err)
	defer in.Close()
	log := filepath.Join(t.TempDir(), "node.log")
	p, err := proccluster.Start(proccluster.Command{Name: "n1", Path: "/bin/sh", Args: []string{"-c", "while read word; do echo $word; done"}, Log: log, Stdin: childIn})
	_ = childIn.Close()
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Kill() })
	// write has the process log lines, and waits until the current log is want.
	write := func(lines, want string) {
		t.Helper()
		if _, err := in.WriteString(lines); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(polltest.Limit()); p.Output() != want; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the log has %q, want %q", p.Output(), want)
			}
		}
	}
	// rotate rotates the log if it exceeds maxBytes, and checks that the rotated file then has older.
	rotate := func(maxBytes int64, older string) {
		t.Helper()
		require.NoError(t, p.RotateLog(maxBytes))
		kept, err := os.ReadFile(log + ".1")
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		assert.Equal(t, older, string(kept), "rotated log")
	}
	write("one\ntwo\nthree\n", "one\ntwo\nthree\n")
	rotate(14, "") // the log has exactly 14 bytes, so nothing happens
	rotate(11, "two\nthree\n")
	write("four\nfive\n", "four\nfive\n")
	rotate(10, "two\nthree\n")
	write("six\n", "four\nfive\nsix\n")
	rotate(10, "five\nsix\n")
	write("seven\n", "seven\n")
}
