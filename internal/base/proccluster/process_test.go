package proccluster_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startScript runs a shell script, whose log has an error of an earlier run.
func startScript(t *testing.T, script string) *proccluster.Process {
	t.Helper()
	log := filepath.Join(t.TempDir(), "node.log")
	if err := os.WriteFile(log, []byte("leasenode: an error of an earlier run\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := proccluster.Start(proccluster.Command{
		Name: "n1", Path: "/bin/sh", Args: []string{"-c", script}, Log: log,
		Env: []string{"LEASENODE_DIAL=n1=h:1", "KEPT=yes", "PATH=" + os.Getenv("PATH")},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Kill() })
	return p
}

func expect(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n got %s\nwant %s", what, got, want)
	}
}

func TestExitReason(t *testing.T) {
	for script, want := range map[string]string{
		"exit 3": "exit status 3",
		"echo 'leasenode: the disk is full'; echo 'x [INFO] n1: bye'; exit 1": "exit status 1; last logged error: leasenode: the disk is full",
		"echo 'x [ERROR] n1: bad'; kill -9 $$":                                "signal: killed",
	} {
		p := startScript(t, script)
		<-p.Done()
		expect(t, script, p.ExitReason(), want)
	}
}

// TestEnvironment checks that the flags of this process do not become those of the program,
// and that it gets the pipe to its parent.
func TestEnvironment(t *testing.T) {
	p := startScript(t, `echo "$LEASENODE_DIAL,$KEPT,$`+parentpipe.Env+`"`)
	<-p.Done()
	expect(t, "output", p.Output(), ",yes,3\n")
}

func TestLastLines(t *testing.T) {
	p := startScript(t, "echo a; echo b; echo c >&2; echo")
	<-p.Done()
	expect(t, "two lines", p.LastLines(2), "b\nc")
	expect(t, "all lines", p.LastLines(9), "a\nb\nc")
}

func TestStopKillsAProcessThatIgnoresIt(t *testing.T) {
	p := startScript(t, `trap '' TERM; echo ready; while :; do sleep 0.05; done`)
	for deadline := time.Now().Add(time.Minute); p.Output() != "ready\n"; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the script is not ready: %s", p.Output())
		}
	}
	if err := p.Stop(100 * time.Millisecond); err == nil || !strings.Contains(err.Error(), "n1 did not stop within 100ms and was killed") {
		t.Error(err)
	}
	if p.Running() || !errors.Is(syscall.Kill(p.PID(), 0), syscall.ESRCH) {
		t.Error("it still runs")
	}
}

func TestStopAndKillCanBeRepeated(t *testing.T) {
	p := startScript(t, `exec sleep 60`)
	for range 2 {
		if err := p.Stop(time.Minute); err != nil {
			t.Error(err)
		}
		if err := p.Kill(); err != nil {
			t.Error(err)
		}
	}
	expect(t, "end", p.ExitReason(), "signal: terminated")
}

// TestPipes checks that a program can be controlled, and that its errors still go to the log.
func TestPipes(t *testing.T) {
	theirIn, in, err1 := os.Pipe()
	out, theirOut, err2 := os.Pipe()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	p, err := proccluster.Start(proccluster.Command{
		Name: "n1", Path: "/bin/sh", Args: []string{"-c", "read word; echo got $word; echo trouble >&2"},
		Log: filepath.Join(t.TempDir(), "log"), Stdin: theirIn, Stdout: theirOut,
	})
	_, _ = theirIn.Close(), theirOut.Close()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := in.WriteString("it\n"); err != nil {
		t.Error(err)
	}
	_ = in.Close()
	<-p.Done()
	text := make([]byte, 100)
	n, err := out.Read(text)
	if err != nil {
		t.Error(err)
	}
	expect(t, "standard output", string(text[:n]), "got it\n")
	expect(t, "log", p.Output(), "trouble\n")
}

// TestRotateLog checks that the newest lines are kept, in two files, while the process goes on
// writing.
func TestRotateLog(t *testing.T) {
	theirIn, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	log := filepath.Join(t.TempDir(), "node.log")
	p, err := proccluster.Start(proccluster.Command{Name: "n1", Path: "/bin/sh", Args: []string{"-c", "while read word; do echo $word; done"}, Log: log, Stdin: theirIn})
	_ = theirIn.Close()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Kill() })
	write := func(lines, want string) {
		t.Helper()
		if _, err := in.WriteString(lines); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(time.Minute); p.Output() != want; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the log has %q, want %q", p.Output(), want)
			}
		}
	}
	rotate := func(maxBytes int64, older string) {
		t.Helper()
		if err := p.RotateLog(maxBytes); err != nil {
			t.Fatal(err)
		}
		kept, err := os.ReadFile(log + ".1")
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		expect(t, "the second file", string(kept), older)
	}
	write("one\ntwo\nthree\n", "one\ntwo\nthree\n")
	rotate(14, "")
	rotate(11, "two\nthree\n")
	write("four\nfive\n", "four\nfive\n")
	rotate(10, "two\nthree\n")
	write("six\n", "four\nfive\nsix\n")
	rotate(10, "five\nsix\n")
	write("seven\n", "seven\n")
}
