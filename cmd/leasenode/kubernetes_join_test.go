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
)

// The node n4 starts three times with an empty directory, and "kubernetes join" must make it a voter each time:
// when it has been left as a learner, when it is a member that has lost its data, and after it was removed.
func TestKubernetesJoinAddsAndReplaces(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	d := startDev(t, 3)
	ports := porttest.Row(t, 3)
	addr := portblock.Addr(ports)
	metrics := portblock.Addr(ports + 2)
	passes := func(path string) bool {
		response, err := http.Get("http://" + metrics + path)
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	}
	for _, action := range []string{"promoted", "replaced", "added"} {
		if action == "added" {
			assert.Equal(t, exitOK, launch(t, "member", "remove", "n4", "--endpoints", d.endpoints(), "--timeout", waitTimeout.String()).finish(t).code, "exit code of the removal")
		}
		node := launch(t, "serve", "--id", "n4", "--data-dir", t.TempDir(), "--api-addr", addr, "--metrics-addr", metrics,
			"--peer-addr", portblock.Addr(ports+1), "--cluster", "n1="+portblock.Addr(d.api+devcluster.MaxNodes))
		if action == "promoted" {
			polltest.Eventually(t, waitTimeout, "n4 is a learner", func() bool {
				return launch(t, "member", "add", "n4", "--learner", "--endpoints", d.endpoints()).finish(t).code == exitOK
			})
			polltest.Eventually(t, waitTimeout, "the learner is ready", func() bool { return passes("/readyz") })
			assert.False(t, passes("/readyz?voter"), "a learner's pod is ready")
		}
		join := launch(t, "kubernetes", "join", "n4", "--node", addr, "--endpoints", addr+","+d.endpoints(), "--timeout", "3s")
		polltest.Eventually(t, waitTimeout, "n4 is "+action, func() bool { return strings.Contains(join.stderr.String(), "n4 is a voter") })
		polltest.Eventually(t, waitTimeout, "its pod is ready", func() bool { return passes("/readyz?voter") })
		assert.Equal(t, exitOK, launch(t, "list", "--endpoints", addr, "--timeout", waitTimeout.String()).finish(t).code, "exit code of a read at n4")
		for _, p := range []*program{join, node} {
			p.terminate(t)
			p.finish(t)
		}
	}
}
