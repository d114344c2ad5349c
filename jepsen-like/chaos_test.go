//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// These tests run the whole harness, with real processes. chaosWith takes its command line, and expect checks
// the exit code and that the output contains each string. A string such as "  pass     watch" is a row in the
// table of checks.

func TestLeasenodePasses(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	r := chaosWith(t, t.Context(), "--time", "15s", "--seed", "11", "--intensity", "1")
	r.expect(
		t, exitPass, "PASS", "  pass     watch", "omitted faults: kill-snapshot, clock-fast, ",
		"stalled-disks (these require --node chaosnode)", "rerun:  leasenode-chaos --chaosnode",
		"--seed 11", "recovery: ", "  pass     load", "  pass     snapshots",
	)
	require.Regexp(t, `[1-9]\d+ renewals and [1-9]\d+ releases succeeded`, r.stdout)
	require.Regexp(t, `snapshots: [1-9]\d* taken, [1-9]\d* installed`, r.stdout)
	for _, name := range []string{historyFile, "report.html", "nodes/n1.log", "nodes/n3.log", "holders/h3.log"} {
		info, err := os.Stat(filepath.Join(r.dir, name))
		if err != nil || (info.Size() == 0 && !strings.HasPrefix(name, "holders")) {
			t.Errorf("output file %s is missing or empty: %v", name, err)
		}
	}
	rechecked := command(t.Context(), "--check", r.dir)
	rechecked.expect(t, exitPass, "PASS", "--seed 11", "omitted faults: kill-snapshot, ", "  pass     snapshots")
	checkNodesExited(t, r.dir)
}

// checkNodesExited fails the test if a node of a run is left running.
func checkNodesExited(t *testing.T, dir string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "nodes", "*", "node.pid"))
	require.NoError(t, err)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		require.NoError(t, err)
		if syscall.Kill(pid, 0) == nil {
			t.Errorf("%s: process %d is still running", path, pid)
		}
	}
}

// withFlags returns a binary that runs leasenode with additional flags.
func withFlags(t *testing.T, flags string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "leasenode")
	// A shell writes the file. One that this process had open for writing could be inherited by a concurrent fork,
	// and would be busy.
	script := fmt.Sprintf("#!/bin/sh\nexec %s \"$@\" %s", quoted(binaries.Leasenode(t)), flags)
	require.NoError(t, exec.Command("sh", "-c", `echo "$1" >"$0" && chmod +x "$0"`, path, script).Run())
	return path
}

func TestOldBinaryExchangesSnapshots(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	r := chaosWith(t, t.Context(), "--old-binary", binaries.Leasenode(t), "--faults", "none", "--time", "1s", "--clients", "0")
	r.expect(t, exitPass, "  pass     snapshots")

	run, _, err := readRun(r.dir)
	require.NoError(t, err)
	var leader string
	var transfers []string
	versions := map[string]string{}
	for _, e := range run.Events {
		switch e.What {
		case "started":
			versions[e.Node] = e.Detail
		case history.BecameLeader:
			leader = e.Node
		case history.SnapshotInstalled:
			transfers = append(transfers, versions[leader]+" to "+versions[e.Node])
		}
	}
	require.Subset(t, transfers, []string{"old binary to new binary", "new binary to old binary"})
}

func TestOldBinaryWithoutSnapshotsDoesNotPass(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	r := chaosWith(t, t.Context(), "--old-binary", withFlags(t, "--snapshot-mib 1000"), "--faults", "none", "--time", "1s",
		"--clients", "0", "--holders", "0")
	require.NotEqual(t, exitPass, r.code)
	require.Regexp(t, `unknown  snapshots .* could not transfer a snapshot from n1 to n2 \(old binary to new\): `, r.stdout)
}

func TestClockAndDiskFaultsUseChaosnode(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	chaosWith(t, t.Context(), "--time", "12s", "--seed", "4", "--faults", "clock,disk", "--intensity", "1").
		expect(t, exitPass, "3 nodes (chaosnode)", "PASS")
}

func TestSlowClusterStaysAvailable(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	chaosWith(t, t.Context(), "--time", "15s", "--seed", "1", "--faults", "slow").
		expect(t, exitPass, "3 nodes (chaosnode)", "  pass     slow")
}

func TestKillDuringSnapshot(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	takenAndKilled := regexp.MustCompile(`snapshots: [1-9]\d* taken, \d+ installed, [1-9]\d* interrupted by a kill`)
	// The size of the log triggers snapshots, so a slow machine needs a longer run.
	for _, length := range []string{"20s", "1m", "3m"} {
		r := chaosWith(t, t.Context(), "--time", length, "--seed", "23", "--faults", "kill-snapshot,slow-restart")
		r.expect(t, exitPass, "3 nodes (chaosnode)", "PASS")
		checkNodesExited(t, r.dir)
		if t.Failed() || takenAndKilled.MatchString(r.stdout) {
			return
		}
	}
	t.Error("no run both completed a snapshot and interrupted one")
}

// caughtBy lists, for each injected bug, the checkers of which at least one must fail.
var caughtBy = map[string][]string{
	faulty.StaleReads:      {"fresh-reads"},
	faulty.ConstantEpoch:   {"epochs"},
	faulty.RenewsForAnyone: {"linearizable"},
	faulty.FastClock:       {"clock"},
	// the node may exit before it reports a digest
	faulty.DropsEntry:      {"digests", "linearizable", "stale-reads", "watch"},
	faulty.DropsUnnoticed:  {"stale-reads", "watch"}, // whichever reads that node first
	faulty.EarlyAck:        {"linearizable"},
	faulty.ForgetsRequests: {"linearizable"},
	faulty.FloorBack:       {"floor", "durability"},
	faulty.DoubleGrant:     {"exclusion"},
	faulty.LosesEvents:     {"watch"},
	faulty.RepeatsEvents:   {"watch"},
}

// maxSeeds limits the runs needed to catch a bug. On a busy host, one run may have too few operations.
const maxSeeds = 8

func TestBrokenNodesAreCaught(t *testing.T) {
	usesRealCluster(t)
	for _, mode := range faulty.Modes() {
		t.Run(mode.Name, func(t *testing.T) {
			t.Parallel()
			var r commandResult
			caught := func() bool {
				return slices.ContainsFunc(caughtBy[mode.Name], func(check string) bool {
					return strings.Contains(r.stdout, "  fail     "+check)
				})
			}
			for seed := 5; seed < 5+maxSeeds && !caught(); seed++ {
				r = chaosWith(t, t.Context(), "--broken", mode.Name, "--faults", "none", "--time", "5s", "--recovery", "2s",
					"--seed", strconv.Itoa(seed), "--pause", "10ms", "--keys", "2")
				checkNodesExited(t, r.dir)
			}
			r.expect(t, exitFail, "FAIL")
			if !caught() {
				t.Errorf("not caught by %q:\n%s", caughtBy[mode.Name], r.stdout)
			}
		})
	}
}

// A fast clock causes a violation when a holder cannot renew.
func TestExcessiveClockDriftIsCaught(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	chaosWith(t, t.Context(), "--faults", "clock-beyond", "--time", "9s", "--seed", "2").
		expect(t, exitFail, "  fail     clock")
}

// A run that is interrupted after its first fault still gets a verdict, and leaves no process behind.
func TestInterruptedRun(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	dir := filepath.Join(clusterDir(t), "run")
	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		polltest.Until(time.Hour, func() bool {
			recorded, _ := os.ReadFile(filepath.Join(dir, historyFile)) // it may not be there yet
			return ctx.Err() != nil || strings.Contains(string(recorded), `{"fault":`)
		})
	})
	// By default, a long run begins with the slow faults, whose check leaves no margin for a machine that is slow too.
	r := chaosIn(t, ctx, dir, "--time", "10m", "--seed", "3", "--faults", "partition", "--intensity", "3")
	cancel()
	wg.Wait()
	if r.code == exitError { // a short run may lack evidence for some check
		r.expect(t, exitError, "the run was interrupted", "INCONCLUSIVE")
	} else {
		r.expect(t, exitPass, "the run was interrupted", "PASS")
	}
	checkNodesExited(t, r.dir)

	// ctx is canceled by now, so this run ends before there is anything to check.
	r = chaosWith(t, ctx, "--time", "10m")
	r.expect(t, exitError, "interrupted before the cluster was ready")
	checkNodesExited(t, r.dir)
}

func TestInconclusiveRunDoesNotPass(t *testing.T) {
	if err := outcome(check.Verdict{Checks: []check.Check{{Status: check.Unknown}, {Status: check.Pass}}}); err == nil {
		t.Error("outcome() with an inconclusive check = nil, want an error")
	}
}
