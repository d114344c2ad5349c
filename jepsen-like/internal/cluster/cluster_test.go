package cluster_test

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/lease"
)

// start returns a serving cluster of three real processes. s.Endpoints are their addresses behind proxies that inject
// network faults, and s.Direct bypasses those. s.acquire fails the test unless it gets the key.
//
// The cluster's methods are named after signals: Kill sends SIGKILL, Terminate SIGTERM, Stop pauses a node, and
// Continue resumes it.

// Kill and Start are each called twice, because they must be idempotent.
func TestNodesAreKilledAndStarted(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	client := s.client(s.Endpoints()...)
	s.acquire(client, "a")
	leader := s.awaitLeader()
	require.NoError(t, s.Kill(leader))
	require.NoError(t, s.Kill(leader))
	if _, runs := s.PID(leader); runs {
		t.Error("the node is still running after Kill")
	}
	if conn, err := dial(s.Endpoints()[leader]); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial() = %v, %v, want ECONNREFUSED", conn, err)
	}
	s.awaitLeaderOtherThan(leader)
	s.acquire(client, "b")
	require.NoError(t, s.Start(leader))
	require.NoError(t, s.Start(leader))
	s.awaitReady()
	assert.Equal(t, []string{"started", "killed", "started"}, s.eventKinds(leader))
	if log, err := os.ReadFile(s.Log(leader)); err != nil || strings.Count(string(log), "---- starting") != 2 {
		t.Errorf("the log does not contain both starts: %v", err)
	}
}

func TestTerminate(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	leader := s.awaitLeader()
	require.NoError(t, s.Terminate(leader))
	require.NoError(t, s.Start(leader)) // waits for the previous process to exit
	s.awaitReady()
	assert.Equal(t, []string{"started", "exited", "started"}, s.eventKinds(leader))
	detail := s.awaitExit(leader)
	if !strings.HasPrefix(detail, "exit code 0: ") || !strings.Contains(detail, "stopped") {
		t.Errorf("exit = %q, want a clean shutdown", detail)
	}
}

// All peer traffic passes through the proxies, so a partitioned leader is replaced.
func TestLeaderPartition(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	client := s.client(s.Endpoints()...)
	s.acquire(client, "a")
	leader := s.awaitLeader()
	for other := range 3 {
		if other != leader {
			s.SetLink(leader, other, faults.LinkState{Cut: true})
			s.SetLink(other, leader, faults.LinkState{Cut: true})
		}
	}
	s.awaitLeaderOtherThan(leader)
	s.acquire(client, "b")
	for other := range 3 {
		if other != leader {
			s.SetLink(leader, other, faults.LinkState{})
			s.SetLink(other, leader, faults.LinkState{})
		}
	}
	s.awaitReady()
}

// The link between the clients and the leader is cut. A follower must still serve them, by forwarding. Each node must
// advertise its proxy's address, or a client that is referred to the leader would bypass the cut.
func TestClientPartition(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	leader := s.awaitLeader()
	follower := (leader + 1) % 3
	s.SetClientLink(leader, faults.LinkState{Cut: true})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if _, err := s.client(s.Endpoints()[leader]).Get(ctx, lease.GetRequest{Key: "a"}); err == nil {
		t.Error("Get succeeded through a cut link")
	}
	s.acquire(s.client(s.Endpoints()[follower]), "a")
	direct := s.client(s.Direct()[follower])
	var members []client.Member
	s.eventually("all members report their addresses", func() bool {
		members = s.status(direct).Members
		return !slices.ContainsFunc(members, func(m client.Member) bool { return m.APIAddr == "" })
	})
	for i, m := range members {
		if m.APIAddr != s.Endpoints()[i] {
			t.Errorf("%s advertises %s, want its proxy's address", m.ID, m.APIAddr)
		}
	}
	s.SetClientLink(leader, faults.LinkState{})
	s.acquire(s.client(s.Endpoints()[leader]), "b")
}

// Stop and Continue are idempotent, and a paused node can be killed and started again.
func TestPauseAndResume(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	leader := s.awaitLeader()
	require.NoError(t, s.Stop(leader))
	require.NoError(t, s.Stop(leader))
	s.awaitLeaderOtherThan(leader)
	require.NoError(t, s.Continue(leader))
	require.NoError(t, s.Continue(leader))
	s.awaitReady()
	assert.Equal(t, []string{"started", "stopped", "continued"}, s.eventKinds(leader))
	require.NoError(t, s.Stop(leader))
	require.NoError(t, s.Kill(leader))
	require.NoError(t, s.Start(leader))
	s.awaitReady()
	if err := s.StopHolder(0); err == nil {
		t.Error("StopHolder succeeded in a cluster without holders")
	}
}

// processState returns the state of a process from /proc: "Z" if it has exited but was not reaped, or "" if
// it is gone.
func processState(pid int) string {
	text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return ""
	}
	// The file begins with "PID (COMMAND) STATE".
	_, rest, _ := strings.Cut(string(text), ") ")
	return rest[:1]
}

// Clock and disk faults need chaosnode, a special build of the node. The default cluster runs plain leasenode.
func TestUnsupportedFaults(t *testing.T) {
	t.Parallel()
	s := start(t, defaults)
	if err := s.SetClock(0, faults.ClockState{Rate: 0.1}); err == nil {
		t.Error("SetClock succeeded without chaosnode")
	}
	if err := s.SetDisk(0, faults.DiskFailing); err == nil {
		t.Error("SetDisk(DiskFailing) succeeded without chaosnode")
	}
	require.NoError(t, s.SetDisk(0, faults.DiskHealthy))
}

// No node survives a killed harness, even if it is paused.
//
// The harness is this test binary, run again with harnessEnv set. It starts three nodes, prints their PIDs,
// pauses one, and prints "running".
func TestNodesExitWithHarness(t *testing.T) {
	usesRealCluster(t)
	if runtime.GOOS != "linux" {
		t.Skip("requires /proc")
	}
	for program, binary := range map[cluster.Program]string{
		cluster.Leasenode: binaries.Leasenode(t),
		cluster.Chaosnode: binaries.Chaosnode(t),
	} {
		t.Run(string(program), func(t *testing.T) {
			harness := exec.Command(os.Args[0], binary, string(program))
			harness.Env = append(os.Environ(), harnessEnv+"="+t.TempDir())
			harness.Stderr = os.Stderr
			out, err := harness.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, harness.Start())
			var pids []int
			for lines := bufio.NewScanner(out); lines.Scan() && lines.Text() != "running"; {
				pid, err := strconv.Atoi(lines.Text())
				if err != nil {
					t.Errorf("harness printed %q, want a PID", lines.Text())
				}
				pids = append(pids, pid)
			}
			_ = harness.Process.Kill()
			_ = harness.Wait()
			if len(pids) != 3 {
				t.Fatalf("harness started %d nodes, want 3", len(pids))
			}
			s := &fixture{t: t}
			s.eventually("all nodes are gone", func() bool {
				return !slices.ContainsFunc(pids, func(pid int) bool {
					state := processState(pid)
					return state != "" && state != "Z"
				})
			})
		})
	}
}

func TestOpenRejectsInvalidConfig(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "n1", "old"), 0o755))
	leasenode := binaries.Leasenode(t)
	for name, cfg := range map[string]cluster.Config{
		"an even number of nodes": {Dir: t.TempDir(), Nodes: 2, Program: cluster.Leasenode, Binary: leasenode},
		"an unknown program":      {Dir: t.TempDir(), Nodes: 1, Program: "etcd", Binary: leasenode},
		"a broken real node": {
			Dir:     t.TempDir(),
			Nodes:   1,
			Program: cluster.Leasenode,
			Binary:  leasenode,
			Broken:  "x",
		},
		"no directory":       {Nodes: 1, Program: cluster.Leasenode, Binary: leasenode},
		"existing node data": {Dir: dir, Nodes: 1, Program: cluster.Leasenode, Binary: leasenode},
		"a missing binary": {
			Dir:     t.TempDir(),
			Nodes:   1,
			Program: cluster.Leasenode,
			Binary:  filepath.Join(dir, "none"),
		},
	} {
		if c, err := cluster.Open(t.Context(), cfg); err == nil {
			t.Errorf("Open succeeded with %s", name)
			_ = c.Close()
		}
	}
}

// Broken names a deliberate bug for chaosnode. An unknown name makes the node exit, and Ready must report why.
func TestReadyReportsExitedNode(t *testing.T) {
	usesRealCluster(t)
	c, err := cluster.Open(t.Context(), cluster.Config{
		Dir: t.TempDir(), Nodes: 1, Program: cluster.Chaosnode, Binary: binaries.Chaosnode(t), Broken: "no such way",
	})
	require.NoError(t, err)
	defer c.Close()
	assert.ErrorContains(t, c.Ready(t.Context()), "no such way")
}
