package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// None of these may create a cluster that starts at epoch 1.
func TestInitChecksRestoreFlagsFirst(t *testing.T) {
	for flags, want := range map[string]string{
		"--restore=":                      "--restore is empty",
		"--restore missing.backup":        "missing.backup",
		"--restore-empty":                 "--hold-off is required",
		"--hold-off 1m":                   "require --restore",
		"--restore-empty --hold-off 0s":   "must be positive",
		"--restore-empty --epoch-floor 5": "epoch-floor",
		"--above-clock --epoch-floor 5":   "above-clock",
	} {
		got := invocation{cluster: fakeCluster{}}.run(strings.Fields("init " + flags)...)
		if got.code == exitOK || !strings.Contains(got.stderr, want) {
			t.Errorf("init %s = %+v, want a failure with %q", flags, got, want)
		}
	}
}

// emptyNode starts a node that waits for init. The result runs a command against it, with JSON output.
func emptyNode(t *testing.T) func(args ...string) outcome {
	port := porttest.Row(t, 2)
	api, peer := portblock.Addr(port), portblock.Addr(port+1)
	launch(t, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", api, "--peer-addr", peer, "--cluster", "n1="+peer)
	return func(args ...string) outcome {
		return launch(t, append(args, "--endpoints", api, "--timeout", waitTimeout.String(), "-o", "json")...).finish(t)
	}
}

func decodeSuccess[T any](t *testing.T, got outcome) (result T) {
	t.Helper()
	require.Equal(t, exitOK, got.code, got.stderr)
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &result))
	return result
}

func TestInitAboveClockIsRepeatable(t *testing.T) {
	t.Parallel()
	before := uint64(time.Now().UnixMicro())
	run := emptyNode(t)
	first := decodeSuccess[initJSON](t, run("init", "--above-clock"))
	require.False(t, first.Existed)
	require.GreaterOrEqual(t, first.EpochFloor, before)
	grant := decodeSuccess[struct{ Epoch json.Number }](t, run("acquire", "k", "--owner", "a"))
	epoch, err := grant.Epoch.Int64()
	require.NoError(t, err)
	require.EqualValues(t, first.EpochFloor+1, epoch)

	first.Existed = true
	require.Equal(t, first, decodeSuccess[initJSON](t, run("init", "--above-clock")))
}

// The script of an installation that began at epoch 1 may get the flag later.
func TestInitAboveClockAcceptsAnOrdinaryCluster(t *testing.T) {
	t.Parallel()
	run := emptyNode(t)
	first := decodeSuccess[initJSON](t, run("init"))
	require.Equal(t, initJSON{ClusterID: first.ClusterID, Existed: true}, decodeSuccess[initJSON](t, run("init", "--above-clock")))
}

func TestInitWithTheIDOfALostClusterSuggestsARestore(t *testing.T) {
	t.Parallel()
	got := emptyNode(t)("init", "--cluster-id", "lost")
	require.Equal(t, exitFailed, got.code)
	require.Contains(t, got.stderr, "init --restore FILE")
}
