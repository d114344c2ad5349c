package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// runMainEnv makes the test binary run main.
const runMainEnv = "BENCH_TEST_RUN_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(runMainEnv) != "" {
		main()
	}
	os.Exit(m.Run())
}

func TestInvalidArguments(t *testing.T) {
	for name, lines := range map[string][]string{
		"":           {"", "x"},
		"peers":      {"--only lod", "all", "--no-such-flag"},
		"fleet":      {"x", "--scenarios x", "--systems etcd", "--ttl 1500ms", "--lease-scale 0", "--node-cores -1"},
		"gray":       {"--faults x", "--faults peer-rtt", "--faults busy=1s", "--systems x", "--ttl 1500ms", "--parallel 0"},
		"sqlite":     {"x", "--only takeover"},
		"interfaces": {"x", "--only rust"},
	} {
		for _, line := range lines {
			var stderr bytes.Buffer
			if code := start(strings.Fields(name+" "+line), io.Discard, &stderr); code != 2 || stderr.Len() == 0 {
				t.Errorf("bench %s %s: exit code %d, stderr %q, want 2 and an error", name, line, code, &stderr)
			}
		}
	}
}

func TestTenantsSuiteRejectsAMissingProgramAtOnce(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	var stderr bytes.Buffer
	if code := start([]string{"tenants"}, io.Discard, &stderr); code != 2 || !strings.Contains(stderr.String(), "needs node") {
		t.Errorf("exit code %d, stderr %q, want 2 and the program's name", code, &stderr)
	}
}

// fakeSuite reports one target with a fixed verdict.
type fakeSuite report.Verdict

func (fakeSuite) Flags(*flag.FlagSet) {}
func (fakeSuite) Validate() error     { return nil }
func (s fakeSuite) Run(context.Context, suite.Options) (*report.Report, error) {
	return &report.Report{Targets: report.Targets{{Verdict: report.Verdict(s)}}}, nil
}

func TestTargetsFailRunOnlyWithCheck(t *testing.T) {
	for _, verdict := range []report.Verdict{report.Met, report.Missed, report.Unmeasured} {
		for _, line := range []string{"fake --out report.md", "fake --out report.md --check"} {
			t.Chdir(t.TempDir())
			c, err := parse(fakeSuite(verdict), strings.Fields(line), io.Discard)
			if err != nil {
				t.Fatal(err)
			}
			wantErr := strings.HasSuffix(line, "--check") && verdict != report.Met
			if err := c.run(t.Context(), io.Discard); (err != nil) != wantErr {
				t.Errorf("%s, target %s: error = %v, want an error: %v", line, verdict, err, wantErr)
			}
			if text, err := os.ReadFile("report.md"); !regexp.MustCompile(`(?s)\d{4}-\d\d-\d\d.*bench ` + line).Match(text) {
				t.Errorf("report = %q, %v, want the date and the command", text, err)
			}
		}
	}
}

// lossySuite reports a lost lease.
type lossySuite struct{ fakeSuite }

func (lossySuite) Run(context.Context, suite.Options) (*report.Report, error) {
	return &report.Report{}, errors.New("a lease was lost")
}

func TestErrorWithAReportFailsRunWithoutCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	c, err := parse(lossySuite{}, []string{"fake"}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.run(t.Context(), io.Discard); err == nil {
		t.Error("run() succeeded")
	}
}

// membersIn counts the processes with dir in their command line.
func membersIn(t *testing.T, dir string) (n int) {
	t.Helper()
	lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range lines {
		text, err := os.ReadFile(line) // fails if the process has just exited
		if err == nil && bytes.Contains(text, []byte("--data-dir\x00"+dir)) {
			n++
		}
	}
	return n
}

func TestInterruptedRunCleansUp(t *testing.T) {
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		t.Run(sig.String(), func(t *testing.T) {
			dir, err := filepath.EvalSymlinks(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			out := filepath.Join(dir, "RESULTS.md")
			// The run blocks on leasenode, with the etcd members running.
			cmd := exec.Command(os.Args[0], "peers", "--only", "failover", "--dir", dir, "--out", out, "--leasenode", stuckBinary(t))
			cmd.Env = append(os.Environ(), runMainEnv+"=1")
			var stderr logtest.Buffer
			cmd.Stderr = &stderr
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = cmd.Process.Kill() })
			polltest.Eventually(t, 90*time.Second, "leasenode is started", func() bool { return strings.Contains(stderr.String(), "start leasenode") })
			if n := membersIn(t, dir); n < 3 {
				t.Fatalf("%d etcd members are running, want 3:\n%s", n, stderr.String())
			}
			if err := cmd.Process.Signal(sig); err != nil {
				t.Fatal(err)
			}
			exit, isExit := errors.AsType[*exec.ExitError](cmd.Wait())
			polltest.Eventually(t, 90*time.Second, "the members exit", func() bool { return membersIn(t, dir) == 0 })
			if sig == syscall.SIGKILL {
				return
			}
			if !isExit || exit.ExitCode() != 1 || !strings.Contains(stderr.String(), "nothing written") {
				t.Errorf("Wait() = %v, want exit code 1 and no report:\n%s", exit, stderr.String())
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
				t.Errorf("ReadDir() = %v, %v, want no files", left, err)
			}
		})
	}
}

// stuckBinary creates a fake leasenode that prints its version and never serves.
func stuckBinary(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "leasenode")
	const script = "#!/bin/sh\n[ \"$1\" = version ] && { echo stuck; exit; }\nexec sleep 600\n"
	if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}
