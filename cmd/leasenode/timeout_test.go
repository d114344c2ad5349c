package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// deadEndpoints returns endpoints without a cluster.
func deadEndpoints(t *testing.T) map[string]string {
	t.Helper()
	closed := porttest.Addrs(t, 1)[0]
	hole := blackHole(t)
	return map[string]string{"refused": closed, "black hole": hole, "both": closed + "," + hole}
}

// blackHole returns an address that accepts connections and never responds.
func blackHole(t *testing.T) string {
	t.Helper()
	hole, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var conns []net.Conn
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for {
			conn, err := hole.Accept()
			if err != nil {
				return
			}
			conns = append(conns, conn)
		}
	})
	t.Cleanup(func() {
		_ = hole.Close()
		accepting.Wait()
		for _, conn := range conns {
			_ = conn.Close()
		}
	})
	return hole.Addr().String()
}

// timedCommands returns command lines of all commands that wait for a cluster.
func timedCommands() []string {
	return []string{
		"acquire k --owner o", "acquire k --owner o --wait 300ms",
		"renew k --owner o --epoch 1", "forget k --owner o --epoch 1", "release k --owner o --epoch 1 --owner-has-stopped",
		"get k", "get k --stale", "waiters k", "sessions", "list", "list --held --stale", "history", "history k --stale",
		"member list", "member add n4", "member add n4 --learner", "member replace n3", "member remove n3", "member promote n3", "member demote n3", "member transfer n3", "member transfer",
		"evict k --epoch 1", "evict --owner o", "retire k", "retire --prefix k", "backup save " + os.DevNull, "backup save -",
		"init", "settings get", "settings set max-keys=5",
		"service status s", "service move s/k --to a:1",
		"status", "watch", "watch --key k", "watch --sync",
		"lock k -- true", "lock k --wait 0s -- true", "lock k --wait 200ms -- true",
		"bench", "bench --op renew", "bench --op release", "bench --op get --stale", "bench --op acquire --count 1000000 --clients 2",
		"bench --duration 100ms",
	}
}

// TestTimeout checks that each command that waits for a cluster ends after --timeout and
// --wait, with the exit code and a message for that.
func TestTimeout(t *testing.T) {
	// First make sure that no command is forgotten: each must be in timedCommands, or have a reason not to be.
	for _, command := range (&app{output: newChoice("table", "json")}).rootCommand().Commands() {
		known := false
		for _, line := range timedCommands() {
			known = known || strings.Fields(line)[0] == command.Name()
		}
		switch command.Name() {
		case "dev": // below
		case "database": // needs a file and a store, and a transfer takes as long as it makes progress
		case "health": // see TestHealthTimeout
		case "serve", "dev-node", "proxy": // run until they are stopped
		case "guard", "check", "cert", "policy", "version": // send no requests
		case "kubernetes": // retries until it succeeds
		default:
			if !known {
				t.Errorf("%s is missing from timedCommands", command.Name())
			}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	var running sync.WaitGroup // the commands only wait, so they run concurrently
	defer running.Wait()
	for what, endpoints := range deadEndpoints(t) {
		for _, line := range timedCommands() {
			running.Go(func() {
				words := strings.Fields(line)
				args := append([]string{words[0], "--endpoints", endpoints, "--timeout", "300ms"}, words[1:]...)
				var stdout, stderr logtest.Buffer
				code := run(ctx, process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, zone: time.UTC, dial: dialCluster})
				got := outcome{code, stdout.String(), stderr.String()}
				if ctx.Err() != nil {
					t.Errorf("%s at %s did not time out: %+v", line, what, got)
				}
				assert.Equal(t, outcome{code: exitUnavailable}, outcome{got.code, got.stdout, ""}, line+" at "+what)
				lines := strings.Split(strings.TrimSuffix(got.stderr, "\n"), "\n")
				message := lines[len(lines)-1]
				hasCause := strings.Contains(message, "unavailable") || strings.Contains(message, "unknown") || strings.Contains(message, "no node responded")
				hasEndpoint := slices.ContainsFunc(strings.Split(endpoints, ","), func(e string) bool {
					return strings.Contains(message, e)
				})
				if !hasCause || !hasEndpoint || !strings.HasPrefix(message, "leasenode: ") {
					t.Errorf("%s at %s: message %q lacks the cause or the endpoint", line, what, message)
				}
			})
		}
	}
}

// "leasenode dev restart" talks to a running "leasenode dev", whose address it reads from dev.json. Here that address
// is dead. The command must give up after --timeout, and blame that process instead of --endpoints.
func TestDevRestartTimeout(t *testing.T) {
	for what, address := range deadEndpoints(t) {
		if what == "both" {
			continue // a dev has one address
		}
		t.Run(what, func(t *testing.T) {
			dir := t.TempDir()
			controlFile := fmt.Sprintf(`{"pid":1,"address":%q,"token":"t"}`, address)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "dev.json"), []byte(controlFile), 0o600))
			ctx, cancel := context.WithTimeout(t.Context(), devcluster.RestartTimeout)
			defer cancel()
			got := invocation{ctx: ctx}.run("dev", "restart", "n1", "n2", "--data-dir", dir, "--timeout", "300ms")
			assert.Equal(t, exitUnavailable, got.code, "exit code")
			assert.NoError(t, ctx.Err(), "exited before the test's deadline")
			assert.Contains(t, got.stderr, dir)
			assert.Contains(t, got.stderr, "process 1")
			assert.NotContains(t, got.stderr, "--endpoints")
		})
	}
}

// TestDevTimeout checks that --timeout limits the wait for healthy nodes.
func TestDevTimeout(t *testing.T) {
	// The first of six consecutive ports: three for clients, and three for peers.
	ports := porttest.Row(t, 6)
	dir := filepath.Join(t.TempDir(), "d")
	args := []string{"dev", "--data-dir", dir, "--api-port", fmt.Sprint(ports), "--peer-port", fmt.Sprint(ports + 3), "--timeout", "1ms"}
	began := time.Now()
	got := launch(t, args...).finish(t)
	assert.Equal(t, exitUnavailable, got.code, "exit code")
	if !strings.Contains(got.stderr, "the nodes are not healthy after 1ms; see their logs in "+dir) || strings.Contains(got.stderr, "--endpoints") {
		t.Errorf("dev exited after %v with %q, want a health timeout that points to the logs, not --endpoints",
			time.Since(began), got.stderr)
	}
}

// hangingStore serves a number of reads, and then hangs.
type hangingStore struct {
	lease.Store
	left atomic.Int64
}

func (d *hangingStore) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if d.left.Add(-1) < 0 {
		<-ctx.Done()
		return lease.Result{}, lease.ErrUnavailable
	}
	return d.Store.Get(ctx, req)
}

// TestBenchPrintsPartialResultsOnOutage checks that bench prints its results so far.
func TestBenchPrintsPartialResultsOnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &hangingStore{Store: leasetest.NewMemory(lease.NewSystemClock())}
		store.left.Store(100)
		began := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("bench", "--op", "get,renew", "--count", "1000000", "--keys", "3", "--clients", "2", "--timeout", "3s")
		assert.Equal(t, exitUnavailable, got.code, "exit code")
		assert.Equal(t, 3*time.Second, time.Since(began), "time")
		row := strings.Fields(strings.Split(got.stdout, "\n")[1])
		// 100 reads have succeeded, and each of the two clients has had one error.
		assert.Equal(t, "get 100 2", strings.Join([]string{row[0], row[1], row[len(row)-1]}, " "), "row")
		assert.NotContains(t, got.stderr, "measuring renew", "renew is skipped")
		assert.Contains(t, got.stderr, "get benchmark aborted: unavailable")
	})
}

// Both endpoints hang. Lock must try the second before --timeout is over. awaitLock runs only the part of lock that
// acquires the key, and waitsForever means that there is no --wait.
func TestLockSharesItsTimeoutAmongTheNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dialed []string
		var mu sync.Mutex
		c, err := dialCluster([]string{"a:1", "b:1"}, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			mu.Lock()
			dialed = append(dialed, addr)
			mu.Unlock()
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		require.NoError(t, err)
		defer c.Close()
		a := &app{stderr: &logtest.Buffer{}, timeout: time.Second}
		_, err = awaitLock(t, &lockCall{app: a, key: "k", waitsForever: true}, c)
		assert.Equal(t, lease.CodeUnavailable, lease.CodeOf(err), "error code")
		mu.Lock()
		defer mu.Unlock()
		assert.True(t, slices.Contains(dialed, "b:1"), "the second endpoint is tried")
	})
}

// The key is held for a minute, and --timeout is 5 s. Without --wait, the timeout applies only until the cluster first
// responds, so lock must get the key.
func TestLockTimeoutCoversOnlyFirstResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewMemory(lease.NewSystemClock())
		_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "other", TTL: time.Minute})
		require.NoError(t, err)
		var stderr logtest.Buffer
		a := &app{stderr: &stderr, timeout: 5 * time.Second}
		l, err := awaitLock(t, &lockCall{app: a, key: "k", waitsForever: true}, fakeCluster{Store: store})
		require.NoError(t, err)
		assert.Equal(t, uint64(2), l.Epoch(), "epoch")
		assert.Contains(t, stderr.String(), `waiting for "k", held by "other"`)
	})
}
