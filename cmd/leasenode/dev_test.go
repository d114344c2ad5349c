package main

import (
	"bytes"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// TestDevLifecycle checks that every node serves requests, and that leases survive node failures and a
// restart of the cluster.
//
// startDev runs "leasenode dev" as a real process, and d.ready is what it prints once its nodes are up.
// launch(...).finish runs another leasenode command to its end.
func TestDevLifecycle(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	d := startDev(t, 3)
	var r recordJSON
	for k := range d.nodes {
		key := "k" + strconv.Itoa(k)
		got := launch(t, "acquire", key, "--owner", "o", "--ttl", "1h", "--endpoints", portblock.Addr(d.api+k)).finish(t)
		assert.Equal(t, exitOK, got.code, "acquire through node "+strconv.Itoa(k))
	}

	follower := "n1"
	if d.ready.Leader == follower {
		follower = "n2"
	}
	d.killAndRestart(t, follower)
	d.killAndRestart(t, d.leader(t))

	got := launch(t, "dev", "--data-dir", d.dir).finish(t)
	if got.code != exitFailed || !strings.Contains(got.stderr, `another "leasenode dev" is running in `+d.dir) {
		t.Errorf("second dev = %+v, want a failure because one is running", got)
	}

	d.stopsCleanly(t, d.terminate)
	d.rejectsOtherLayout(t)
	d.start(t)
	for k := range d.nodes {
		d.runJSON(t, &r, "get", "k"+strconv.Itoa(k))
		if r.Owner != "o" || r.Epoch != 1 || r.RemainingMS == 0 {
			t.Errorf("get after the restart = %+v, want held by o at epoch 1", r)
		}
	}
	d.stopsCleanly(t, d.interrupt)
}

func (d *devCluster) leader(t *testing.T) string {
	t.Helper()
	var status statusJSON
	polltest.Eventually(t, waitTimeout, "there is a leader", func() bool {
		d.runJSON(t, &status, "status")
		return status.Leader != ""
	})
	return status.Leader
}

// killAndRestart kills a node, waits until the others serve without it, and restarts it.
func (d *devCluster) killAndRestart(t *testing.T, id string) {
	t.Helper()
	before := d.pidOf(t, id)
	d.kill(t, id)
	if want := "dev restart " + id + " --data-dir " + quote.ShellWord(d.dir); !strings.Contains(d.stderr.String(), want) {
		t.Errorf("dev did not print the restart command: %s", &d.stderr)
	}
	var r recordJSON
	d.runJSON(t, &r, "acquire", "without-"+strconv.Itoa(before), "--owner", "o")
	var status statusJSON
	polltest.Eventually(t, waitTimeout, "the node is reported as unhealthy", func() bool {
		d.runJSON(t, &status, "status")
		k := slices.IndexFunc(status.Members, func(m memberJSON) bool { return m.ID == id })
		return len(status.Members) == d.nodes && !status.Members[k].Healthy && status.Leader != id
	})

	got := launch(t, "dev", "restart", id, "--data-dir", d.dir, "-o", "json").finish(t)
	assert.Equal(t, exitOK, got.code, "dev restart "+id+" "+got.stderr)
	// On a busy machine a node can miss the deadline of a status probe.
	polltest.Eventually(t, waitTimeout, "all nodes are healthy", func() bool {
		return strings.Count(d.client(t, "status").stdout, `"healthy":true`) == d.nodes
	})
	if pid := d.pidOf(t, id); pid == before {
		t.Errorf("%s still has PID %d after the restart", id, pid)
	}
}

// stopsCleanly stops dev, and checks that it leaves no processes or runtime files.
func (d *devCluster) stopsCleanly(t *testing.T, stop func(*testing.T)) {
	t.Helper()
	var pids []int
	for _, n := range d.ready.Nodes {
		pids = append(pids, d.pidOf(t, n.ID))
	}
	stop(t)
	got := d.finish(t)
	assert.Equal(t, exitOK, got.code, "exit code")
	for _, pid := range pids {
		if !processExited(pid) {
			t.Errorf("process %d is left over", pid)
		}
	}
	left := []string{filepath.Join(d.dir, "dev.json")}
	for _, n := range d.ready.Nodes {
		left = append(left, filepath.Join(d.dir, n.ID, pidFile))
	}
	for _, path := range left {
		if _, err := os.Stat(path); !os.IsNotExist(err) {
			t.Errorf("%s is left over (%v)", path, err)
		}
	}
	restart := launch(t, "dev", "restart", "n1", "--data-dir", d.dir).finish(t)
	if restart.code != exitFailed || !strings.Contains(restart.stderr, `no "leasenode dev" is running in `+d.dir) {
		t.Errorf("dev restart = %+v, want a failure because dev is not running", restart)
	}
}

// rejectsOtherLayout checks that dev does not reuse its directory with another number of nodes or other peer ports.
func (d *devCluster) rejectsOtherLayout(t *testing.T) {
	t.Helper()
	for _, change := range [][]string{{"--nodes", "5"}, {"--peer-port", "1234"}} {
		got := launch(t, append(slices.Clone(d.args), change...)...).finish(t)
		assert.Equal(t, exitUsage, got.code, change)
		assert.Contains(t, got.stderr, d.dir+" contains a ", change)
	}
}

func TestDevNodesExitWhenDevIsKilled(t *testing.T) {
	t.Parallel()
	d := startDev(t, 3)
	d.signal(t, syscall.SIGKILL)
	d.finish(t)
	for _, n := range d.ready.Nodes {
		t.Cleanup(func() {
			if t.Failed() {
				_ = syscall.Kill(n.PID, syscall.SIGKILL)
			}
		})
	}
	for _, n := range d.ready.Nodes {
		polltest.Eventually(t, waitTimeout, n.ID+" is gone", func() bool { return processExited(n.PID) })
	}
	d.start(t)
	d.stopsCleanly(t, d.interrupt)
}

func TestDevFiveNodesSurviveTwoFailures(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	d := startDev(t, 5)
	for running := 4; running > 2; running-- {
		d.kill(t, d.leader(t))
		if want := strconv.Itoa(running) + " of 5 nodes are running, the cluster is still available"; !strings.Contains(d.stderr.String(), want) {
			t.Errorf("no %q in %s", want, &d.stderr)
		}
		var r recordJSON
		d.runJSON(t, &r, "acquire", "k", "--owner", "o", "--ttl", "1s", "--wait", "60s")
	}
	d.interrupt(t)
	assert.Equal(t, exitOK, d.finish(t).code, "exit code")
}

func TestDevRestartsRunningNode(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	d := startDev(t, 1)
	before := d.pidOf(t, "n1")
	got := launch(t, "dev", "restart", "n1", "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitOK, got.code, "exit code")
	if d.pidOf(t, "n1") == before || strings.Contains(d.stderr.String(), "exited") {
		t.Errorf("dev restart kept the PID or reported an exit; stderr: %s", &d.stderr)
	}
	got = launch(t, "dev", "advance", "1s", "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitFailed, got.code, "exit code")
	assert.Contains(t, got.stderr, "has no test clock: start it with --test-clock")
	d.kill(t, "n1")
	if want := "0 of 1 nodes are running, no quorum"; !strings.Contains(d.stderr.String(), want) {
		t.Errorf("no %q in %s", want, &d.stderr)
	}
	got = launch(t, "dev", "restart", "n4", "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitFailed, got.code, "exit code")
	assert.Contains(t, got.stderr, `no node "n4": the nodes are`)
}

func TestDevShowsMetricsAddresses(t *testing.T) {
	for port, want := range map[int]bool{0: false, 7301: true} {
		var stdout bytes.Buffer
		a := &app{name: "leasenode", stdout: &stdout, output: newChoice("table", "json")}
		n := devcluster.RunningNode{ID: "n1", APIAddr: "h:1", PID: 1}
		if port != 0 {
			n.MetricsAddr = portblock.Addr(port)
		}
		require.NoError(t, a.printReady(devcluster.Plan{MetricsPort: port}, devcluster.Ready{Leader: "n1", Nodes: []devcluster.RunningNode{n}}))
		for _, shown := range []string{"METRICS ADDRESS", portblock.Addr(7301)} {
			assert.Equal(t, want, strings.Contains(stdout.String(), shown), shown+" in "+stdout.String())
		}
	}
}

// Restarting one node without a quorum fails, and suggests restarting several together.
func TestDevRestartWithoutQuorum(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	ports := porttest.Row(t, 2*devcluster.MaxNodes) // the first of these consecutive ports
	d := &devCluster{dir: t.TempDir(), nodes: 3, api: ports}
	d.args = []string{
		"dev", "--data-dir", d.dir, "--api-port", strconv.Itoa(ports),
		"--peer-port", strconv.Itoa(ports + 3), "--metrics-port", strconv.Itoa(ports + 6), "-o", "json",
	}
	d.start(t)

	// The third node has the third port of each range.
	assert.Equal(t, portblock.Addr(ports+8), d.ready.Nodes[2].MetricsAddr, "metrics address")
	result, err := http.Get("http://" + d.ready.Nodes[2].APIAddr + "/v1/status")
	require.NoError(t, err)
	_ = result.Body.Close()
	assert.Equal(t, http.StatusOK, result.StatusCode, "status by HTTP")

	// With all nodes down, restarting only n1 fails.
	for _, n := range d.ready.Nodes {
		d.kill(t, n.ID)
	}
	alone := launch(t, "dev", "restart", "n1", "--data-dir", d.dir).finish(t)
	for _, want := range []string{"only 1 of 3 nodes are running, no quorum", "dev restart n1 n2 n3 --data-dir " + quote.ShellWord(d.dir)} {
		assert.Equal(t, exitFailed, alone.code, "exit code")
		assert.Contains(t, alone.stderr, want)
	}
	// n3 is named twice, and n4 does not exist. The command fails, but must still restart n2 and n3, once each.
	together := launch(t, "dev", "restart", "n3", "n2", "n4", "n3", "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitFailed, together.code, "exit code with an unknown node")
	assert.Equal(t, 2, strings.Count(together.stdout, "\n"), "lines")
	assert.NotContains(t, together.stderr, "exited", "a duplicate is restarted once")
	bothRestarted := strings.HasPrefix(together.stdout, "restarted n2: process ") &&
		strings.Contains(together.stdout, "\nrestarted n3: process ")
	if !bothRestarted || !strings.Contains(together.stderr, `no node "n4": the nodes are`) {
		t.Errorf("dev restart = %+v, want n2 and n3 restarted and n4 rejected", together)
	}
	// n1 has kept running since its failed restart, and becomes healthy now that there is a quorum.
	polltest.Eventually(t, waitTimeout, "three healthy nodes", func() bool {
		return strings.Count(d.client(t, "status").stdout, `"healthy":true`) == 3
	})
	d.stopsCleanly(t, d.interrupt)
}

// Each flag gives the first of three ports, and the test occupies the second. dev must name that port and the flag, and
// suggest other ports, with which it then starts.
func TestDevPortInUse(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"api-port", "peer-port", "metrics-port"} {
		t.Run(flag, func(t *testing.T) {
			first := porttest.Row(t, 9)
			plan := map[string]int{"api-port": first, "peer-port": first + 3, "metrics-port": first + 6}
			taken, err := net.Listen("tcp", portblock.Addr(plan[flag]+1))
			require.NoError(t, err)
			defer func() { _ = taken.Close() }()
			args := []string{"dev", "--data-dir", filepath.Join(t.TempDir(), "d")}
			for name, port := range plan {
				args = append(args, "--"+name, strconv.Itoa(port))
			}
			got := launch(t, args...).finish(t)
			assert.Equal(t, exitFailed, got.code, "exit code")
			assert.Equal(t, 1, strings.Count(got.stderr, "\n"), "lines")
			if !strings.Contains(got.stderr, strconv.Itoa(plan[flag]+1)) || !strings.Contains(got.stderr, "--"+flag) {
				t.Errorf("the message lacks the port or the flag: %s", got.stderr)
			}
			d := &devCluster{dir: t.TempDir(), nodes: 3}
			d.args = append(args, "--data-dir", d.dir, "-o", "json")
			d.args = append(d.args, suggestedFlags(t, got.stderr)...)
			d.start(t)
			d.stopsCleanly(t, d.interrupt)
		})
	}
}

func TestDevDirUnusable(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	got := launch(t, "dev", "--data-dir", file).finish(t)
	assert.Equal(t, exitFailed, got.code, "exit code")
	assert.Contains(t, got.stderr, "cannot use --data-dir "+file)
}

// suggestedFlags returns the flags in the message about a port.
func suggestedFlags(t *testing.T, message string) []string {
	t.Helper()
	_, rest, _ := strings.Cut(message, "or choose other ports: ")
	flags, after, ok := strings.Cut(rest, " (with make: make run ARGS='")
	if !ok || after != flags+"')\n" {
		t.Fatalf("message = %q, want suggested port flags", message)
	}
	return strings.Fields(flags)
}

func TestParentPipeRejectsInvalidValue(t *testing.T) {
	if _, _, err := withParent(t.Context(), []string{parentpipe.Env + "=x"}); lease.CodeOf(err) != lease.CodeInvalid {
		t.Errorf("withParent with an invalid value = %v, want INVALID", err)
	}
	ctx, release, err := withParent(t.Context(), nil)
	if err != nil || ctx != t.Context() {
		t.Errorf("withParent without the variable = %v, want nil and the same context", err)
	}
	release()
}

// TestMakeRunPassesArguments checks that the ports of "make run" can be chosen.
func TestMakeRunPassesArguments(t *testing.T) {
	makefile, err := filepath.Abs("../../Makefile")
	require.NoError(t, err)
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("make is not installed")
	}
	const args = "--api-port 7211 --peer-port 7111"
	out, err := exec.Command("make", "-n", "-f", makefile, "run", "ARGS="+args).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "bin/leasenode dev "+args+"\n") {
		t.Errorf("make -n run = %v, %s, want dev with %s", err, out, args)
	}
}

func TestDevChoosesFreePorts(t *testing.T) {
	t.Parallel()
	for _, owner := range []string{"a", "b"} { // the first cluster keeps running
		d := &devCluster{dir: t.TempDir(), nodes: 1}
		d.args = []string{"dev", "--nodes", "1", "--data-dir", d.dir, "--api-port", "0", "-o", "json"}
		d.start(t)
		got := launch(t, "acquire", "k", "--owner", owner, "--ttl", "1h", "--endpoints", strings.Join(d.ready.Endpoints, ",")).finish(t)
		assert.Equal(t, exitOK, got.code, "acquire "+got.stderr)
	}
}

func TestDevWithPortZeroKeepsItsPeerPorts(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	before := d.ready.Nodes[0].PeerAddr
	d.stopsCleanly(t, d.terminate)
	d.args = append(d.args, "--api-port", "0", "--peer-port", "0")
	d.start(t)
	assert.Equal(t, before, d.ready.Nodes[0].PeerAddr, "peer address")
}
