package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// advance runs "dev advance" and returns the time that it prints, in ms.
func (d *devCluster) advance(t *testing.T, args ...string) int64 {
	t.Helper()
	var clock clockJSON
	d.runJSON(t, &clock, append([]string{"dev", "advance", "--data-dir", d.dir}, args...)...)
	return clock.NowMS
}

func (d *devCluster) advanceTo(t *testing.T, ms int64) int64 {
	t.Helper()
	return d.advance(t, "--to", strconv.FormatInt(ms, 10))
}

// With a test clock, a lease expires exactly when the clock reaches its deadline, even across
// failovers and restarts.
func TestDevAdvance(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	d := startDev(t, 3, "--test-clock")
	var status statusJSON
	d.runJSON(t, &status, "status")
	assert.True(t, status.TestClock, "status reports the test clock")

	d.checkExpiryAtDeadline(t)

	var next recordJSON
	d.runJSON(t, &next, "acquire", "k", "--owner", "b", "--ttl", "1s")
	assert.Equal(t, uint64(2), next.Epoch, "epoch after the expiry")

	d.checkAdvanceWithoutQuorum(t, next.LeaseUntilMS)
	d.stopsCleanly(t, d.interrupt)
}

// checkExpiryAtDeadline acquires "k", checks that it stays held 1 ms before its deadline, and then advances the
// clock to the deadline.
func (d *devCluster) checkExpiryAtDeadline(t *testing.T) {
	wantHeld := func(when string) {
		t.Helper()
		assert.Equal(t, exitHeld, d.client(t, "acquire", "k", "--owner", "b").code, when)
	}
	var granted recordJSON
	d.runJSON(t, &granted, "acquire", "k", "--owner", "a", "--ttl", "1s")
	deadline := granted.LeaseUntilMS
	assert.Equal(t, deadline-1000, d.advance(t, "0s"), "time of the grant")
	assert.Equal(t, deadline-1, d.advance(t, "999ms"), "time after advancing")
	wantHeld("a millisecond before the end")

	leader := d.leader(t)
	d.kill(t, leader)
	assert.Equal(t, deadline-1, d.advanceTo(t, deadline-500), "the clock does not go back")
	wantHeld("under the next leader")

	restart := launch(t, "dev", "restart", leader, "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitOK, restart.code, "dev restart")
	wantHeld("after a restart")

	assert.Equal(t, deadline, d.advanceTo(t, deadline), "at the end")
	assert.Equal(t, deadline, d.advanceTo(t, deadline), "--to is idempotent")
}

// checkAdvanceWithoutQuorum tries to advance by 1 s, to targetMS, while two of three nodes are down. The error
// must give the flag that makes a retry idempotent.
func (d *devCluster) checkAdvanceWithoutQuorum(t *testing.T, targetMS int64) {
	for _, n := range d.ready.Nodes[:2] {
		d.kill(t, n.ID)
	}
	var got outcome
	polltest.Until(waitTimeout, func() bool { // on a busy machine the timeout can expire before dev is reached
		got = launch(t, "dev", "advance", "1s", "--data-dir", d.dir, "--timeout", "300ms").finish(t)
		return got.code != exitUnavailable || strings.Contains(got.stderr, "retry with --to")
	})
	assert.Equal(t, exitUnavailable, got.code, "dev advance without a quorum")
	assert.Contains(t, got.stderr, "retry with --to "+strconv.FormatInt(targetMS, 10)+" ")

	restart := launch(t, "dev", "restart", "n1", "n2", "--data-dir", d.dir).finish(t)
	assert.Equal(t, exitOK, restart.code, "dev restart")
	assert.Equal(t, targetMS, d.advanceTo(t, targetMS), "retry")
	assert.Equal(t, targetMS, d.advance(t, "0s"), "the clock advanced only once")
}

// Only "leasenode dev" can start a node with a test clock.
func TestServeHasNoTestClock(t *testing.T) {
	node := []string{
		"--id", "n1", "--data-dir", t.TempDir(),
		"--peer-addr", "127.0.0.1:1", "--api-addr", "127.0.0.1:1", "--cluster", "n1=127.0.0.1:1",
	}
	for want, args := range map[string][]string{
		"unknown flag: --test-clock":         append([]string{"serve", "--test-clock"}, node...),
		`only "leasenode dev --test-clock" `: append([]string{devcluster.NodeCommand}, node...),
	} {
		got := invocation{}.run(args...)
		assert.Equal(t, exitUsage, got.code, "leasenode %v", args)
		assert.Contains(t, got.stderr, want)
	}

	a := &app{output: newChoice("table", "json")}
	for _, cmd := range a.rootCommand().Commands() {
		if flag := cmd.Flags().Lookup("test-clock"); flag != nil && cmd.Name() != "dev" {
			t.Errorf("%s has --test-clock", cmd.Name())
		}
	}
}

// Invalid arguments are rejected before dev is contacted.
func TestDevAdvanceUsage(t *testing.T) {
	for _, args := range []string{"", "1", "-- -1s", "1ms --to 5", "1us", (2 * devcluster.MaxAdvance).String(), "1s 2s"} {
		got := invocation{}.run(append([]string{"dev", "advance", "--data-dir", t.TempDir()}, strings.Fields(args)...)...)
		assert.Equal(t, exitUsage, got.code, "dev advance "+args+": "+got.stderr)
	}
	got := invocation{}.run("dev", "advance", "1s", "--data-dir", t.TempDir())
	if got.code != exitFailed || !strings.Contains(got.stderr, `no "leasenode dev" is running in`) {
		t.Errorf("dev advance = %+v, want a failure because dev is not running", got)
	}
}
