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
		return runDialing(t.Context(), strings.Join(append(args, "--endpoints", api, "--timeout", waitTimeout.String(), "-o", "json"), " "))
	}
}

func decodeSuccess[T any](t *testing.T, got outcome) (result T) {
	t.Helper()
	require.Equal(t, exitOK, got.code, got.stderr)
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &result))
	return result
}

func grantedEpoch(t *testing.T, run func(...string) outcome) uint64 {
	t.Helper()
	grant := decodeSuccess[struct{ Epoch json.Number }](t, run("acquire", "k", "--owner", "a", "--ttl", "1h"))
	epoch, err := grant.Epoch.Int64()
	require.NoError(t, err)
	return uint64(epoch)
}

// Each cluster replaces the one before, of which nothing is left but a running owner.
func TestInitRepeatsNoEpochOfALostCluster(t *testing.T) {
	t.Parallel()
	var highest uint64
	for _, line := range []string{"init --epoch-floor 0", "init", "init --above-clock", "init"} {
		run := emptyNode(t)
		created := decodeSuccess[initJSON](t, run(strings.Fields(line)...))
		require.False(t, created.Existed, line)
		epoch := grantedEpoch(t, run)
		require.Equal(t, created.EpochFloor+1, epoch, line)
		require.Greater(t, epoch, highest, line)
		highest = epoch
	}
}

func TestInitChangesNoExistingCluster(t *testing.T) {
	t.Parallel()
	for line, floor := range map[string]uint64{"init --epoch-floor 0": 0, "init --epoch-floor 0000012345": 12345, "init": clockEpoch(time.Now())} {
		run := emptyNode(t)
		first := decodeSuccess[initJSON](t, run(strings.Fields(line)...))
		if line == "init" {
			require.GreaterOrEqual(t, first.EpochFloor, floor)
		} else {
			require.Equal(t, floor, first.EpochFloor, line)
		}

		first.Existed = true
		for _, retry := range []string{line, "init", "init --above-clock"} {
			require.Equal(t, first, decodeSuccess[initJSON](t, run(strings.Fields(retry)...)), "%s after %s", retry, line)
		}
		require.Equal(t, exitFailed, run("init", "--epoch-floor", "7").code, line)
		require.Equal(t, first.EpochFloor+1, grantedEpoch(t, run), line)
	}
}

func TestInitWithTheIDOfALostClusterSuggestsARestore(t *testing.T) {
	t.Parallel()
	got := emptyNode(t)("init", "--cluster-id", "lost")
	require.Equal(t, exitFailed, got.code)
	require.Contains(t, got.stderr, "init --restore FILE")
}
