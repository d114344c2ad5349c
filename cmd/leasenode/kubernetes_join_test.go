package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// "leasenode kubernetes join" must make a node a voter, whatever the cluster already knows of it. The node n4 starts
// three times with an empty directory, and needs a different change each time:
//
//	promoted  n4 has been left as a learner.
//	replaced  n4 is a member, but has lost its data.
//	added     n4 has been removed.
func TestKubernetesJoinAddsAndReplaces(t *testing.T) {
	testsize.Full(t, "starts processes")
	t.Parallel()
	d := startDev(t, 3)
	peerAddrOfN1 := portblock.Addr(d.api + devcluster.MaxNodes)

	// The addresses of n4.
	firstPort := porttest.Row(t, 3)
	apiAddr := portblock.Addr(firstPort)
	peerAddr := portblock.Addr(firstPort + 1)
	metricsAddr := portblock.Addr(firstPort + 2)

	probePasses := func(path string) bool {
		response, err := http.Get("http://" + metricsAddr + path)
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	}
	exitCodeOf := func(args ...string) int { return launch(t, args...).finish(t).code }

	for _, action := range []string{"promoted", "replaced", "added"} {
		// Start n4 in the situation that calls for the action.
		if action == "added" {
			code := exitCodeOf("member", "remove", "n4", "--endpoints", d.endpoints(),
				"--timeout", waitTimeout.String())
			assert.Equal(t, exitOK, code, "exit code of the removal")
		}
		node := launch(t, "serve", "--id", "n4", "--data-dir", t.TempDir(), "--api-addr", apiAddr,
			"--metrics-addr", metricsAddr, "--peer-addr", peerAddr, "--cluster", "n1="+peerAddrOfN1)
		if action == "promoted" {
			polltest.Eventually(t, waitTimeout, "n4 is a learner", func() bool {
				return exitCodeOf("member", "add", "n4", "--learner", "--endpoints", d.endpoints()) == exitOK
			})
			polltest.Eventually(t, waitTimeout, "the learner is ready", func() bool { return probePasses("/readyz") })
			assert.False(t, probePasses("/readyz?voter"), "a learner's pod is ready")
		}

		// Join, and check that n4 votes and serves.
		join := launch(t, "kubernetes", "join", "n4", "--node", apiAddr,
			"--endpoints", apiAddr+","+d.endpoints(), "--timeout", "3s")
		polltest.Eventually(t, waitTimeout, "n4 is "+action, func() bool {
			return strings.Contains(join.stderr.String(), "n4 is a voter")
		})
		polltest.Eventually(t, waitTimeout, "its pod is ready", func() bool { return probePasses("/readyz?voter") })
		code := exitCodeOf("list", "--endpoints", apiAddr, "--timeout", waitTimeout.String())
		assert.Equal(t, exitOK, code, "exit code of a read at n4")

		for _, p := range []*program{join, node} {
			p.terminate(t)
			p.finish(t)
		}
	}
}
