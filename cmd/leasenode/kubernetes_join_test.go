package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestKubernetesJoinAddsAndReplaces(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	d, ports := startDev(t, 3), porttest.Row(t, 2)
	addr := portblock.Addr(ports)
	for _, action := range []string{"added", "replaced"} {
		node := launch(t, "serve", "--id", "n4", "--data-dir", t.TempDir(), "--api-addr", addr,
			"--peer-addr", portblock.Addr(ports+1), "--cluster", "n1="+portblock.Addr(d.api+devcluster.MaxNodes))
		join := launch(t, "kubernetes", "join", "n4", "--node", addr, "--endpoints", addr+","+d.endpoints(), "--timeout", "3s")
		polltest.Eventually(t, waitTimeout, "n4 is "+action, func() bool { return strings.Contains(join.stderr.String(), "n4 is a voter") })
		assert.Equal(t, exitOK, launch(t, "list", "--endpoints", addr, "--timeout", waitTimeout.String()).finish(t).code, "exit code of a read at n4")
		for _, p := range []*program{join, node} {
			p.terminate(t)
			p.finish(t)
		}
	}
}
