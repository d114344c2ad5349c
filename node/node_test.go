package node_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func TestEmbeddingMistakesReturnErrors(t *testing.T) {
	addrs, err := porttest.Claim(t).Addrs(2)
	require.NoError(t, err)
	cfg := node.Config{ID: "n1", DataDir: t.TempDir(), PeerAddr: addrs[0], APIAddr: addrs[1], Cluster: []node.Peer{{ID: "n1", Addr: addrs[0]}}}
	_, err = node.Start(t.Context(), cfg, node.Deps{})
	require.ErrorContains(t, err, "SystemDeps")

	n, err := node.Start(t.Context(), cfg, node.SystemDeps(hclog.NewNullLogger()))
	require.NoError(t, err)
	defer n.Close()
	require.ErrorIs(t, n.AdvanceClock(t.Context(), 1), lease.ErrUnavailable, "before Enter")
}

func TestExitCodesMatchTheSystemdUnit(t *testing.T) {
	unit, err := os.ReadFile("../deploy/systemd/leasenode.service")
	require.NoError(t, err)
	require.Contains(t, string(unit), "\nRestartPreventExitStatus="+fmt.Sprintln(node.ExitDiverged, node.ExitCorrupt, node.ExitRemoved, node.ExitRolledBack))
}
