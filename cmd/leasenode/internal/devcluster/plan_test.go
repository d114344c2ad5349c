package devcluster

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// TestSuggestedPorts occupies both ports of a one-node cluster. The error must suggest two other ports, which differ
// from each other.
func TestSuggestedPorts(t *testing.T) {
	first := porttest.Row(t, 2)
	for port := first; port < first+2; port++ {
		taken, err := net.Listen("tcp", portblock.Addr(port))
		require.NoError(t, err)
		defer func() { _ = taken.Close() }()
	}
	plan := Plan{Nodes: 1, Dir: t.TempDir(), APIPort: first, PeerPort: first + 1}
	err := plan.checkPorts(t.Context())
	if err == nil {
		t.Fatal("checkPorts succeeded with ports in use")
	}

	// The error contains "or choose other ports: --api-port A --peer-port P (with make: ...".
	_, rest, _ := strings.Cut(err.Error(), "or choose other ports: ")
	text, _, _ := strings.Cut(rest, " (with make: ")
	flags := strings.Fields(text)
	if len(flags) != 4 || flags[0] != "--api-port" || flags[2] != "--peer-port" || flags[1] == flags[3] {
		t.Errorf("checkPorts = %v, want distinct suggestions for --api-port and --peer-port", err)
	}

	// The layout file shows that the cluster exists already. Its peer ports can then no longer change, so the error
	// must suggest a new data directory.
	require.NoError(t, os.WriteFile(filepath.Join(plan.Dir, layoutFile), []byte("{}"), 0o600))
	if err := plan.checkPorts(t.Context()); !strings.Contains(err.Error(), "--data-dir "+quote.ShellWord(plan.Dir+"-2")) {
		t.Errorf("checkPorts of a bootstrapped cluster = %v, want another --data-dir suggested", err)
	}
}

func TestLayoutWithTooManyNodes(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, layoutFile), []byte(`{"nodes":11}`), 0o600))
	if _, err := NodeDirs(dir); err == nil || !strings.Contains(err.Error(), "it lists 11 nodes") {
		t.Errorf("NodeDirs = %v, want an error with the node count", err)
	}
}
