package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
)

func TestPowerCutsLoseNothingAcknowledged(t *testing.T) {
	usesRealCluster(t)
	if err := cluster.CheckPowerCuts(); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	r := chaosWith(t, t.Context(), "--faults", "power-leader,power-all", "--time", "9s", "--seed", "3", "--intensity", "0.7")
	r.expect(t, exitPass, "power-leader n", "power-all n1,n2,n3", "PASS")
	require.FileExists(t, filepath.Join(r.dir, "nodes", "n1", "raft.db"))
}

func TestPowerCutsFailAtOnceWithoutRoot(t *testing.T) {
	testsize.Full(t, "needs user namespaces if it runs as root")
	out := filepath.Join(t.TempDir(), "run")
	harness := exec.CommandContext(t.Context(), binaries.Chaosnode(t), "--faults", "power-all", "--out", out)
	if os.Geteuid() == 0 { // in a new user namespace, it is nobody, but can still read its binary
		harness.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER,
			UidMappings: []syscall.SysProcIDMap{{ContainerID: 65534, HostID: 0, Size: 1}},
		}
	}
	output, err := harness.CombinedOutput()
	if harness.ProcessState == nil {
		t.Skipf("needs user namespaces: %v", err)
	}
	require.Equal(t, exitUsage, harness.ProcessState.ExitCode())
	require.Contains(t, string(output), "a power cut needs root")
	require.NoDirExists(t, out)
}
