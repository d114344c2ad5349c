package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

func TestMain(m *testing.M) {
	proctest.DefaultSignals()
	code := m.Run()
	_ = binaries.Remove()
	os.Exit(code)
}

var binaries proctest.Binaries

// harness runs the chaos harness on this program for some seconds.
type harness struct {
	*testing.T
	dir string // contains the workload
}

func newHarness(t *testing.T) harness {
	t.Helper()
	if testing.Short() {
		t.Skip("runs the chaos harness")
	}
	h := harness{t, t.TempDir()}
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", h.dir, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return h
}

func (h harness) check(faults, duration, flags string) (verdict string) {
	h.Helper()
	cmd := exec.CommandContext(h.Context(), binaries.Chaosnode(h), "--leasenode", binaries.Leasenode(h),
		"--workload-command", filepath.Join(h.dir, "workload")+flags, "--clients", "1", "--faults", faults,
		"--time", duration, "--seed", "1", "--out", memdir.New(h)) // a slow fsync could outlast the TTL
	out, err := cmd.Output()
	_, verdict, found := strings.Cut(string(out), "\n\n")
	if !found {
		h.Fatalf("%v\n%s", err, out)
	}
	return verdict
}

func TestServicePassesChaosTest(t *testing.T) {
	if verdict := newHarness(t).check("kill-leader,client-cut,owner", "5s", ""); !strings.HasPrefix(verdict, "PASS") {
		t.Error(verdict)
	}
}

// After the pause, the replica's next report almost always precedes the cluster's response that
// ends its lease. The retries are for when it does not.
func TestMissingLeaseCheckIsCaught(t *testing.T) {
	h := newHarness(t)
	var verdict string
	for range 10 {
		if verdict = h.check("pause-owner", "1s", " --misses-pauses"); strings.Contains(verdict, "  fail     exclusion") {
			return
		}
	}
	t.Error(verdict)
}
