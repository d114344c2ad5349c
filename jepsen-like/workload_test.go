package main

import (
	"path/filepath"
	"testing"

	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func TestCorrectWorkloadPasses(t *testing.T) {
	t.Parallel()
	r := chaosWith(t, t.Context(), "--workload-command", binaries.Example(t), "--workload-keys", "2", "--workload-instances", "2",
		"--clients", "1", "--time", testsize.Pick("5s", "2s"), "--seed", "6", "--faults", "pause-owner,kill-leader")
	r.expect(t, exitPass, "PASS", "4 holders", "--workload-command "+binaries.Example(t))
}

// The run is long, since node takes long to start on a busy machine.
func TestTheHolderInJavaScriptPasses(t *testing.T) {
	notShort(t)
	t.Parallel()
	proctest.RequireTypeScript(t, "../clients/typescript")
	script, err := filepath.Abs("../clients/typescript/test/chaos.js")
	if err != nil {
		t.Fatal(err)
	}
	r := chaosWith(t, t.Context(), "--workload-command", "node "+script, "--workload-instances", "3",
		"--clients", "1", "--time", "20s", "--seed", "6", "--faults", "owner,pause-holder,kill-leader,isolate-leader,client-cut")
	r.expect(t, exitPass, "PASS", "3 holders")
}

func TestLeaseOverrunIsCaught(t *testing.T) {
	t.Parallel()
	var r ran
	for try := 0; try < maxSeeds && r.code != exitFail; try++ { // a run shows it only if the key is handed over
		r = chaosWith(t, t.Context(), "--workload-command", binaries.Example(t)+" --overrun 800ms",
			"--clients", "0", "--time", "7s", "--seed", "6", "--faults", "none")
	}
	r.expect(t, exitFail, "  fail     exclusion", "two holders overlap")
}

func TestInvalidWorkload(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ command, says string }{
		{"echo hello", `h1: invalid workload output: first line is "hello", want "leasenode-workload 1"`},
		{"false", "exited unexpectedly: exit status 1"},
		{"/no/such/program", "start /no/such/program"},
	} {
		chaosWith(t, t.Context(), "--workload-command", c.command, "--clients", "0", "--time", "1s", "--faults", "none").
			expect(t, exitError, c.says)
	}
}
