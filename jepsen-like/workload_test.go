package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

func TestCorrectWorkloadPasses(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	r := chaosWith(t, t.Context(), "--workload-command", binaries.Example(t), "--holders", "4",
		"--clients", "1", "--time", "5s", "--seed", "6", "--faults", "pause-owner,kill-leader")
	r.expect(t, exitPass, "PASS", "4 holders", "--workload-command "+binaries.Example(t))
}

// The run is long, because Node.js starts slowly on a busy host.
func TestJavaScriptHolderPasses(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	proctest.RequireTypeScript(t, "../clients/typescript")
	script, err := filepath.Abs("../clients/typescript/test/chaos.js")
	require.NoError(t, err)
	r := chaosWith(t, t.Context(), "--workload-command", "node "+script,
		"--clients", "1", "--time", "20s", "--seed", "6", "--faults", "owner,pause-holder,kill-leader,isolate-leader,client-cut")
	r.expect(t, exitPass, "PASS", "3 holders")
}

func TestLeaseOverrunIsCaught(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	var r commandResult
	for attempt := 0; attempt < maxSeeds && r.code != exitFail; attempt++ { // only a run with a handoff can detect it
		r = chaosWith(t, t.Context(), "--workload-command", binaries.Example(t)+" --overrun 800ms",
			"--clients", "0", "--time", "7s", "--seed", "6", "--faults", "none")
	}
	r.expect(t, exitFail, "  fail     exclusion", "two holders overlap")
}

func TestWorkloadWithoutReportsFailsBeforeFaults(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	for _, c := range []struct{ command, recovery, wantOutput string }{
		{"echo hello; sleep 120", "1s", "printed no report within 1s"},
		{"echo wrote $UNSET", "10m", `h1 printed an invalid report: "wrote": a write must have the epoch of its lease`},
		{"/no/such/program", "10m", "h1 exited by itself: exit status 127"},
	} {
		r := chaosWith(t, t.Context(), "--workload-command", c.command, "--recovery", c.recovery, "--nodes", "1")
		r.expect(t, exitError, c.wantOutput, "\n  wrote 7\n")
		require.NotContains(t, r.stdout, " left · ", "a fault was injected")
	}
}
