//go:build unix

package clients_test

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

var programs proctest.Binaries

func TestMain(m *testing.M) {
	proctest.DefaultSignals()
	_ = os.Unsetenv("NODE_EXTRA_CA_CERTS") // the tests need none, and parsing them doubles the startup time of Node.js
	code := m.Run()
	_ = programs.Remove()
	os.Exit(code)
}

// command is like groupCommand, but skips the test if the program is missing or fails when run with
// the arguments in check.
func command(t *testing.T, program string, check []string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Skipf("%s is not installed: %v", program, err)
	}
	if out, err := exec.CommandContext(t.Context(), path, check...).CombinedOutput(); err != nil {
		t.Skipf("%s is too old or lacks a package: %v\n%s", program, err, out)
	}
	return groupCommand(t, path, args...)
}

// groupCommand returns a command whose process group is killed when the test ends.
func groupCommand(t *testing.T, path string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

func TestTypeScript(t *testing.T) {
	t.Parallel()
	const simulated = "{addresses,budget,cancel,connections,deadlines,model,retries,session,tenant}" // these use no real clock
	timeout := fmt.Sprint("--test-timeout=", polltest.Limit().Milliseconds())
	files := "typescript/test/" + testsize.Pick("*", simulated) + ".test.js"
	args := []string{"--test", "--test-concurrency=1", timeout, "--test-reporter=spec", files}
	cmd := nodeCommand(t, args...)
	cmd.Env = append(os.Environ(), "LEASENODE_PROGRAM="+programs.Leasenode(t))
	runSuite(t, cmd, nodeComplete)
}

// These patterns match the summary of a suite that ran at least one test and skipped none.
const (
	nodeComplete     = `(?s)ℹ pass [1-9].*ℹ skipped 0\b.*ℹ todo 0\b`
	unittestComplete = `(?m)^Ran [1-9]\d* tests? in .*\n\nOK$`
)

// runSuite runs a test suite in another language. Unless its output matches complete, the Go test is
// marked as skipped, so that CI notices.
func runSuite(t *testing.T, cmd *exec.Cmd, complete string) {
	t.Helper()
	cmd.Env = append(cmd.Environ(), "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
	if !regexp.MustCompile(complete).Match(out) {
		t.Skipf("the suite skipped tests:\n%s", out)
	}
}
