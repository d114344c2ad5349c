package main

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// TestMessageForUnreachableCluster checks the message when no node responds: the operation, the endpoints,
// the outcome, the reason, and what to do.
func TestMessageForUnreachableCluster(t *testing.T) {
	addr := porttest.Addrs(t, 1)[0]
	const cause = "(connection refused); gave up: timed out after 300ms; "
	hint := "tried " + addr + `; see "leasenode status --endpoints ` + addr + "\"\n"
	for args, want := range map[string]string{
		"renew k --owner o --epoch 1": `renew "k" at ` + addr + ": unavailable: not applied, safe to retry " + cause + hint,
		"acquire k --owner o":         `acquire "k" at ` + addr + ": unavailable: not applied, safe to retry " + cause + hint,
		"get k":                       `get "k" at ` + addr + ": unavailable, retry " + cause + hint,
		"list":                        "list of all keys at " + addr + ": unavailable, retry " + cause + hint,
		"list --prefix p":             `list "p" at ` + addr + ": unavailable, retry " + cause + hint,
		"history":                     "history of all keys at " + addr + ": unavailable, retry " + cause + hint,
		"watch":                       "watch all keys at " + addr + ": unavailable, retry (connection refused); gave up: timed out starting the watch; " + hint,
	} {
		var got outcome
		polltest.Until(waitTimeout, func() bool { // on a busy machine the timeout can expire before the rejection
			var stdout, stderr bytes.Buffer
			code := run(context.Background(), process{
				name:   "leasenode",
				args:   append(strings.Fields(args), "--endpoints", addr, "--timeout", "300ms"),
				stdout: &stdout,
				stderr: &stderr,
				dial:   dialCluster,
				zone:   time.UTC,
			})
			got = outcome{code, stdout.String(), stderr.String()}
			return got.code != exitUnavailable || strings.Contains(got.stderr, "connection refused")
		})
		assert.Equal(t, outcome{exitUnavailable, "", "leasenode: " + want}, got, args)
	}
}

// TestMessageForUnknownKey checks the message for a key that was never granted.
func TestMessageForUnknownKey(t *testing.T) {
	store, _ := pausedStore()
	for _, command := range []string{"renew", "release", "forget"} {
		got := invocation{cluster: fakeCluster{Store: store}}.run(append(confirmed(command), "k",
			"--owner", "o", "--epoch", "1")...)
		assert.Equal(t, outcome{
			exitLost,
			"",
			`leasenode: "k" was never granted in this cluster, or was retired: check its spelling` + "\n",
		}, got, command)
	}
}

// initializedCluster is a cluster that exists already.
type initializedCluster struct{ fakeCluster }

func (initializedCluster) Init(context.Context, lease.InitRequest) (lease.InitResult, error) {
	return lease.InitResult{ClusterID: "c1", Existed: true}, nil
}

func TestInitClaimsNoFloorForAClusterThatMayBeRestored(t *testing.T) {
	assert.Equal(t, "cluster c1 was already initialized\n", invocation{cluster: initializedCluster{}}.run("init").stdout)
}

// confirmed returns a command, with the confirmation that release needs.
func confirmed(command string) []string {
	if command == "release" {
		return []string{command, "--owner-has-stopped"}
	}
	return []string{command}
}

// TestMessageForWrongOwnerOrEpoch checks the message for a wrong owner or epoch.
func TestMessageForWrongOwnerOrEpoch(t *testing.T) {
	for args, want := range map[string]string{
		"--owner a --epoch 99": `"k" is held by "a" at epoch 2; epoch 99 was never granted: check --epoch`,
		"--owner b --epoch 2":  `"k" is held by "a" at epoch 2, not by "b": check --owner`,
		"--owner b --epoch 1":  `"k" is held by "a" at epoch 2; the lease with epoch 1 has ended: stop using the key`,
	} {
		for _, command := range []string{"renew", "release", "forget"} {
			store, _ := pausedStore()
			i := invocation{cluster: fakeCluster{Store: store}}
			i.run("acquire", "k", "--owner", "b")
			i.run("release", "k", "--owner", "b", "--epoch", "1", "--owner-has-stopped")
			i.run("acquire", "k", "--owner", "a")
			assert.Equal(
				t,
				outcome{exitLost, "", "leasenode: " + want + "\n"},
				i.run(append(append(confirmed(command), "k"), strings.Fields(args)...)...),
				command+" "+args,
			)
		}
	}
}

// TestHintSuggestsDevOnlyForDefaultEndpoints checks that "leasenode dev" is not suggested if the endpoints were given.
func TestHintSuggestsDevOnlyForDefaultEndpoints(t *testing.T) {
	for _, c := range []struct {
		args string
		env  []string
		dev  bool
	}{
		{args: "get k", dev: true},
		{args: "status", dev: true},
		{args: "get k --endpoints 127.0.0.1:7101", dev: false},
		{args: "status --endpoints 127.0.0.1:7101", dev: false},
		{args: "get k", env: []string{"LEASENODE_ENDPOINTS=127.0.0.1:7101"}, dev: false},
	} {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		store.Partition()
		got := invocation{env: c.env, cluster: fakeCluster{Store: store, statusErr: lease.ErrUnavailable}}.run(strings.Fields(c.args)...)
		assert.Equal(t, exitUnavailable, got.code, c)
		assert.Equal(t, c.dev, strings.Contains(got.stderr, "leasenode dev"), c)
	}
}

// TestHintDoesNotBlameReachableEndpoints checks that the message does not blame endpoints at
// which a node has responded.
func TestHintDoesNotBlameReachableEndpoints(t *testing.T) {
	store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
	store.FailAll(leasetest.Get, leasetest.Fault{
		Err: wire.FromCall(wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err(), wire.Reads),
	})
	got := invocation{cluster: fakeCluster{Store: store}}.run("get", "k", "--endpoints", "h1:1")
	assert.Equal(t, outcome{
		exitUnavailable,
		"",
		`leasenode: unavailable, retry; tried h1:1; see "leasenode status --endpoints h1:1"` + "\n",
	}, got, "get")
}

// TestDevPortInUseCreatesNoDirectory checks that dev creates no directory if a port is in
// use.
func TestDevPortInUseCreatesNoDirectory(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = taken.Close() }()
	_, port, _ := net.SplitHostPort(taken.Addr().String())
	dir := filepath.Join(t.TempDir(), "cluster")
	got := invocation{}.run("dev", "--nodes", "1", "--data-dir", dir, "--api-port", port, "--peer-port", "1")
	assert.Equal(t, exitFailed, got.code, "exit code")
	assert.Contains(t, got.stderr, "port "+port+" is not available")
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat(data directory) = %v, want ErrNotExist", err)
	}
}

// A suggested command must reach the same cluster, with the same credentials. The environment needs no repeating.
func TestSuggestedCommandsRepeatTheClusterFlags(t *testing.T) {
	const flags = "--endpoints h1:1 --cluster-id c1 --tls-cert a.pem --tls-key a-key.pem --tls-ca ca.pem"
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}, env: []string{"LEASENODE_TOKEN_FILE=" + os.DevNull}}
	got := i.run(strings.Fields("acquire k --owner o --ttl 1m " + flags)...)
	assert.Contains(t, got.stdout, "leasenode renew k --owner o --epoch 1 --ttl 1m "+flags+"\n")
	got = i.run(strings.Fields("release k --owner o --epoch 1 --token-file b.token")...)
	assert.Contains(t, got.stderr, "leasenode evict k --epoch 1 --token-file b.token ")
}
