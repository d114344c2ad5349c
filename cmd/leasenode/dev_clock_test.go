package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// advance runs "dev advance" and returns the time that it prints, in ms.
func (d *devCluster) advance(t *testing.T, args ...string) int64 {
	t.Helper()
	var clock clockJSON
	d.runJSON(t, &clock, append([]string{"dev", "advance", "--data-dir", d.dir}, args...)...)
	return clock.NowMS
}

// With a test clock, a lease expires exactly when the clock reaches its deadline, even across
// failovers and restarts.
func TestDevAdvance(t *testing.T) {
	t.Parallel()
	d := startDev(t, 3, "--test-clock")
	var status statusJSON
	d.runJSON(t, &status, "status")
	assert.True(t, status.TestClock, "status reports the test clock")

	var r recordJSON
	d.runJSON(t, &r, "acquire", "k", "--owner", "a", "--ttl", "1s")
	assert.Equal(t, r.LeaseUntilMS-1000, d.advance(t, "0s"), "time of the grant")
	assert.Equal(t, r.LeaseUntilMS-1, d.advance(t, "999ms"), "time after advancing")
	wantHeld := func(when string) {
		t.Helper()
		assert.Equal(t, exitHeld, d.client(t, "acquire", "k", "--owner", "b").code, when)
	}
	wantHeld("a millisecond before the end")
	leader := d.leader(t)
	d.kill(t, leader)
	assert.Equal(t, r.LeaseUntilMS-1, d.advance(t, "--to", strconv.FormatInt(r.LeaseUntilMS-500, 10)), "advancing to a past time")
	wantHeld("under the next leader")
	assert.Equal(t, exitOK, launch(t, "dev", "restart", leader, "--data-dir", d.dir).finish(t).code, "dev restart")
	wantHeld("after a restart")
	for range 2 {
		assert.Equal(t, r.LeaseUntilMS, d.advance(t, "--to", strconv.FormatInt(r.LeaseUntilMS, 10)), "at the end")
	}
	d.runJSON(t, &r, "acquire", "k", "--owner", "b", "--ttl", "1s")
	assert.Equal(t, uint64(2), r.Epoch, "epoch")

	// Without a quorum, the message gives the flag that makes a retry idempotent.
	for _, n := range d.ready.Nodes[:2] {
		d.kill(t, n.ID)
	}
	end := strconv.FormatInt(r.LeaseUntilMS, 10)
	var got outcome
	polltest.Until(waitTimeout, func() bool { // on a busy machine the timeout can expire before dev is reached
		got = launch(t, "dev", "advance", "1s", "--data-dir", d.dir, "--timeout", "300ms").finish(t)
		return got.code != exitUnavailable || strings.Contains(got.stderr, "retry with --to")
	})
	if got.code != exitUnavailable || !strings.Contains(got.stderr, "retry with --to "+end+" ") {
		t.Errorf("dev advance without a quorum = %+v, want exitUnavailable and a hint with --to %s", got, end)
	}
	assert.Equal(t, exitOK, launch(t, "dev", "restart", "n1", "n2", "--data-dir", d.dir).finish(t).code, "dev restart")
	assert.Equal(t, r.LeaseUntilMS, d.advance(t, "--to", end), "retry")
	assert.Equal(t, r.LeaseUntilMS, d.advance(t, "0s"), "the clock advanced only once")
	d.stopsCleanly(t, d.interrupt)
}

// Only "leasenode dev" can start a node with a test clock.
func TestServeHasNoTestClock(t *testing.T) {
	node := []string{"--id", "n1", "--data-dir", t.TempDir(), "--peer-addr", "127.0.0.1:1", "--api-addr", "127.0.0.1:1", "--cluster", "n1=127.0.0.1:1"}
	for want, args := range map[string][]string{
		"unknown flag: --test-clock":         append([]string{"serve", "--test-clock"}, node...),
		`only "leasenode dev --test-clock" `: append([]string{devcluster.NodeCommand}, node...),
	} {
		if got := (invocation{}).run(args...); got.code != exitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("leasenode %v = %+v, want a usage error with %q", args, got, want)
		}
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
