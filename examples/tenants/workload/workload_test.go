package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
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
	dir string // with both programs
}

func newHarness(t *testing.T) harness {
	t.Helper()
	if testing.Short() {
		t.Skip("takes long")
	}
	h := harness{t, t.TempDir()}
	for program, module := range map[string]string{".": ".", "./jepsen-like": "../../.."} {
		build := exec.CommandContext(t.Context(), "go", "build", "-o", h.dir, program)
		build.Dir = module
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	return h
}

func (h harness) check(seed int, flags string) (verdict string) {
	h.Helper()
	cmd := exec.CommandContext(h.Context(), filepath.Join(h.dir, "jepsen-like"), "--leasenode", binaries.Leasenode(h),
		"--workload-command", filepath.Join(h.dir, "workload")+flags, "--clients", "1", "--faults", "kill-leader,client-cut,owner",
		"--time", "5s", "--seed", strconv.Itoa(seed), "--out", memdir.New(h)) // a slow fsync could outlast the TTL
	out, err := cmd.Output()
	_, verdict, found := strings.Cut(string(out), "\n\n")
	if !found {
		h.Fatalf("%v\n%s", err, out)
	}
	return verdict
}

func TestTheServiceKeepsItsPromise(t *testing.T) {
	if verdict := newHarness(t).check(1, ""); !strings.HasPrefix(verdict, "PASS") {
		t.Error(verdict)
	}
}

// Whether a note is acknowledged in the moments after a stop is luck, so there are several runs.
func TestWithoutTheCheckOfTheLeaseItIsCaught(t *testing.T) {
	h := newHarness(t)
	var verdict string
	for seed := range 10 {
		if verdict = h.check(seed+1, " --misses-pauses"); strings.Contains(verdict, "  fail     fencing") {
			return
		}
	}
	t.Error(verdict)
}
