package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// startStopped runs a dev cluster with a test clock.
func startStopped(t *testing.T, nodes int) *devCluster {
	t.Helper()
	ports := porttest.Row(t, 2*devcluster.MaxNodes)
	d := &devCluster{dir: t.TempDir(), nodes: nodes, api: ports}
	d.args = []string{
		"dev", "--test-clock", "--nodes", strconv.Itoa(nodes), "--data-dir", d.dir,
		"--api-port", strconv.Itoa(ports), "--peer-port", strconv.Itoa(ports + devcluster.MaxNodes), "-o", "json",
	}
	d.start(t)
	return d
}

// advance runs "dev advance" and returns the time that it prints, in ms.
func (d *devCluster) advance(t *testing.T, args ...string) int64 {
	t.Helper()
	var clock clockJSON
	d.must(t, &clock, append([]string{"dev", "advance", "--data-dir", d.dir}, args...)...)
	return clock.NowMS
}

// TestDevAdvance checks that a lease of a dev cluster with a test clock lasts until the clock is moved
// to its end, to the millisecond, whichever nodes die and restart meanwhile.
func TestDevAdvance(t *testing.T) {
	t.Parallel()
	d := startStopped(t, 3)
	var status statusJSON
	d.must(t, &status, "status")
	check(t, "status says that there is a test clock", status.TestClock, true)

	var r recordJSON
	d.must(t, &r, "acquire", "k", "--owner", "a", "--ttl", "1s")
	check(t, "the clock has not moved", d.advance(t, "0s"), r.LeaseUntilMS-1000)
	check(t, "nor since the grant", d.advance(t, "999ms"), r.LeaseUntilMS-1)
	held := func(when string) {
		t.Helper()
		check(t, when, d.client(t, "acquire", "k", "--owner", "b").code, exitHeld)
	}
	held("a millisecond before the end")
	leader := d.leader(t)
	d.kill(t, leader)
	check(t, "an instant that has passed", d.advance(t, "--to", strconv.FormatInt(r.LeaseUntilMS-500, 10)), r.LeaseUntilMS-1)
	held("under the next leader")
	check(t, "dev restart", launch(t, "dev", "restart", leader, "--data-dir", d.dir).finish(t).code, exitOK)
	held("after a restart")
	for range 2 {
		check(t, "at the end", d.advance(t, "--to", strconv.FormatInt(r.LeaseUntilMS, 10)), r.LeaseUntilMS)
	}
	d.must(t, &r, "acquire", "k", "--owner", "b", "--ttl", "1s")
	check(t, "epoch", r.Epoch, uint64(2))

	// Without a majority, the message has what makes the repetition safe.
	for _, n := range d.ready.Nodes[:2] {
		d.kill(t, n.ID)
	}
	end := strconv.FormatInt(r.LeaseUntilMS, 10)
	var got outcome
	polltest.Until(patience, func() bool { // on a busy machine the time may be up before dev is reached
		got = launch(t, "dev", "advance", "1s", "--data-dir", d.dir, "--timeout", "300ms").finish(t)
		return got.code != exitUnavailable || strings.Contains(got.stderr, "retry with --to")
	})
	if got.code != exitUnavailable || !strings.Contains(got.stderr, "retry with --to "+end+" ") {
		t.Errorf("without a majority: %+v", got)
	}
	check(t, "dev restart", launch(t, "dev", "restart", "n1", "n2", "--data-dir", d.dir).finish(t).code, exitOK)
	check(t, "repeated", d.advance(t, "--to", end), r.LeaseUntilMS)
	check(t, "once", d.advance(t, "0s"), r.LeaseUntilMS)
	d.stopsCleanly(t, d.interrupt)
}

// TestNodesInProductionHaveNoTestClock checks that no flag and no variable gives one to serve, and
// that only dev can run the nodes that have one.
func TestNodesInProductionHaveNoTestClock(t *testing.T) {
	node := []string{"--id", "n1", "--data-dir", t.TempDir(), "--peer-addr", "127.0.0.1:1", "--api-addr", "127.0.0.1:1", "--cluster", "n1=127.0.0.1:1"}
	for want, args := range map[string][]string{
		"unknown flag: --test-clock":         append([]string{"serve", "--test-clock"}, node...),
		`only "leasenode dev --test-clock" `: append([]string{devcluster.NodeCommand}, node...),
	} {
		if got := (invocation{}).run(args...); got.code != exitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("%v: %+v", args, got)
		}
	}
	a := &app{output: newChoice("table", "json")}
	for _, cmd := range a.rootCommand().Commands() {
		if flag := cmd.Flags().Lookup("test-clock"); flag != nil && cmd.Name() != "dev" {
			t.Errorf("%s has --test-clock", cmd.Name())
		}
	}
}

// TestDevAdvanceUsage checks that what cannot move a clock is refused before dev is asked.
func TestDevAdvanceUsage(t *testing.T) {
	for _, args := range []string{"", "1", "-- -1s", "1ms --to 5", "1us", (2 * devcluster.MaxAdvance).String(), "1s 2s"} {
		got := invocation{}.run(append([]string{"dev", "advance", "--data-dir", t.TempDir()}, strings.Fields(args)...)...)
		check(t, "dev advance "+args+": "+got.stderr, got.code, exitUsage)
	}
	got := invocation{}.run("dev", "advance", "1s", "--data-dir", t.TempDir())
	if got.code != exitFailed || !strings.Contains(got.stderr, `no "leasenode dev" is running in`) {
		t.Errorf("advance without dev: %+v", got)
	}
}
