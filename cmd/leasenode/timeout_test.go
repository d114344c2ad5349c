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
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// deadEndpoints returns endpoints without a cluster.
func deadEndpoints(t *testing.T) map[string]string {
	t.Helper()
	nobody := porttest.Addrs(t, 1)[0]
	hole := blackHole(t)
	return map[string]string{"refused": nobody, "black hole": hole, "both": nobody + "," + hole}
}

// blackHole returns an address that accepts connections and never answers.
func blackHole(t *testing.T) string {
	t.Helper()
	hole, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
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
		"get k", "get k --stale", "waiters k", "list", "list --held --stale", "history", "history k --stale",
		"member list", "member add n4", "member add n4 --learner", "member replace n3", "member remove n3", "member promote n3", "member demote n3", "member transfer n3", "member transfer",
		"evict k --epoch 1", "evict --owner o", "retire k", "retire --prefix k", "backup save " + os.DevNull, "backup save -",
		"init", "settings get", "settings set max-keys=5",
		"status", "watch", "watch --key k", "watch --sync", "audit", "audit --follow", "audit --prefix k --after c:1",
		"lock k -- true", "lock k --wait 0s -- true", "lock k --wait 200ms -- true",
		"bench", "bench --op renew", "bench --op release", "bench --op get --stale", "bench --op acquire --count 1000000 --clients 2",
		"bench --op handoff", "bench --op handoff --count 10", "bench --op handoff --duration 100ms", "bench --duration 100ms",
	}
}

// TestTimeout checks that each command that waits for a cluster ends after --timeout and
// --wait, with the exit code and a message for that.
func TestTimeout(t *testing.T) {
	for _, command := range (&app{output: newChoice("table", "json")}).rootCommand().Commands() {
		known := false
		for _, line := range timedCommands() {
			known = known || strings.Fields(line)[0] == command.Name()
		}
		switch command.Name() {
		case "dev": // below
		case "health": // says which nodes do not answer: TestHealthTimeout
		case "serve", "dev-node": // are nodes: they run until they are stopped
		case "guard", "check", "cert", "policy", "tenant", "version": // ask nobody
		default:
			if !known {
				t.Errorf("%s is in no line of this test", command.Name())
			}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var running sync.WaitGroup // all at once: they do nothing but wait
	defer running.Wait()
	for what, endpoints := range deadEndpoints(t) {
		for _, line := range timedCommands() {
			running.Go(func() {
				words := strings.Fields(line)
				args := append([]string{words[0], "--endpoints", endpoints, "--timeout", "300ms"}, words[1:]...)
				var stdout, stderr syncBuffer
				code := run(ctx, process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, zone: time.UTC, dial: dialCluster})
				got := outcome{code, stdout.String(), stderr.String()}
				if ctx.Err() != nil {
					t.Errorf("%s at %s has not ended by itself: %+v", line, what, got)
				}
				check(t, line+" at "+what, outcome{got.code, got.stdout, ""}, outcome{code: exitUnavailable})
				lines := strings.Split(strings.TrimSuffix(got.stderr, "\n"), "\n")
				message := lines[len(lines)-1]
				says := strings.Contains(message, "unavailable") || strings.Contains(message, "unknown") || strings.Contains(message, "no node responded")
				where := slices.ContainsFunc(strings.Split(endpoints, ","), func(e string) bool { return strings.Contains(message, e) })
				if !says || !where || !strings.HasPrefix(message, "leasenode: ") {
					t.Errorf("%s at %s: what is so, or where was asked, is not in %q", line, what, message)
				}
			})
		}
	}
}

// TestDevRestartTimeout checks that --timeout limits the wait for a dev that does not
// answer.
func TestDevRestartTimeout(t *testing.T) {
	for what, address := range deadEndpoints(t) {
		if what == "both" {
			continue // a dev has one address
		}
		t.Run(what, func(t *testing.T) {
			dir := t.TempDir()
			point := fmt.Sprintf(`{"pid":1,"address":%q,"token":"t"}`, address)
			if err := os.WriteFile(filepath.Join(dir, "dev.json"), []byte(point), 0o600); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), devcluster.RestartTimeout)
			defer cancel()
			got := invocation{ctx: ctx}.run("dev", "restart", "n1", "n2", "--data-dir", dir, "--timeout", "300ms")
			check(t, "code", got.code, exitUnavailable)
			check(t, "ended by itself", ctx.Err(), nil)
			if !strings.Contains(got.stderr, dir) || !strings.Contains(got.stderr, "process 1") || strings.Contains(got.stderr, "--endpoints") {
				t.Errorf("%s", got.stderr)
			}
		})
	}
}

// TestDevTimeout checks that --timeout limits the wait for healthy nodes.
func TestDevTimeout(t *testing.T) {
	ports := porttest.Row(t, 6)
	dir := filepath.Join(t.TempDir(), "d")
	args := []string{"dev", "--data-dir", dir, "--api-port", fmt.Sprint(ports), "--peer-port", fmt.Sprint(ports + 3), "--timeout", "1ms"}
	began := time.Now()
	got := launch(t, args...).finish(t)
	check(t, "code", got.code, exitUnavailable)
	if !strings.Contains(got.stderr, "the nodes are not healthy after 1ms; see their logs in "+dir) || strings.Contains(got.stderr, "--endpoints") {
		t.Errorf("after %v: %s", time.Since(began), got.stderr)
	}
}

// dying is a store that answers only a number of reads.
type dying struct {
	lease.Store
	left atomic.Int64
}

func (d *dying) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if d.left.Add(-1) < 0 {
		<-ctx.Done()
		return lease.Result{}, lease.ErrUnavailable
	}
	return d.Store.Get(ctx, req)
}

// TestBenchOfAClusterThatGoesAway checks that bench prints its results so far.
func TestBenchOfAClusterThatGoesAway(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := &dying{Store: leasetest.NewMemory(lease.NewSystemClock())}
		store.left.Store(100)
		began := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("bench", "--op", "get,renew", "--count", "1000000", "--keys", "3", "--clients", "2", "--timeout", "3s")
		check(t, "code", got.code, exitUnavailable)
		check(t, "time", time.Since(began), 3*time.Second)
		row := strings.Fields(strings.Split(got.stdout, "\n")[1])
		check(t, "row", strings.Join([]string{row[0], row[1], row[len(row)-1]}, " "), "get 100 2")
		check(t, "renew is not begun", strings.Contains(got.stderr, "measuring renew"), false)
		if !strings.Contains(got.stderr, "get benchmark aborted: unavailable") {
			t.Errorf("%s", got.stderr)
		}
	})
}

// TestLockSharesItsTimeoutAmongTheNodes checks that without --wait, a first endpoint that hangs
// does not use up --timeout.
func TestLockSharesItsTimeoutAmongTheNodes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var dialed []string
		var mu sync.Mutex
		c, err := dialCluster([]string{"a:1", "b:1"}, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			mu.Lock()
			dialed = append(dialed, addr)
			mu.Unlock()
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		a := &app{process: process{stderr: &syncBuffer{}}, timeout: time.Second}
		_, err = awaitLock(t, &lockCall{app: a, key: "k", noLimit: true}, c)
		check(t, "code", lease.CodeOf(err), lease.CodeUnavailable)
		mu.Lock()
		defer mu.Unlock()
		check(t, "the second endpoint is tried", slices.Contains(dialed, "b:1"), true)
	})
}

// TestLockWaitsOnceTheClusterHasAnswered checks that without --wait, --timeout limits
// only the wait for the first answer.
func TestLockWaitsOnceTheClusterHasAnswered(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := leasetest.NewMemory(lease.NewSystemClock())
		if _, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "other", TTL: time.Minute}); err != nil {
			t.Fatal(err)
		}
		var stderr syncBuffer
		a := &app{process: process{stderr: &stderr}, timeout: 5 * time.Second}
		l, err := awaitLock(t, &lockCall{app: a, key: "k", noLimit: true}, fakeCluster{Store: store})
		if err != nil {
			t.Fatal(err)
		}
		check(t, "epoch", l.Epoch(), uint64(2))
		if !strings.Contains(stderr.String(), `waiting for "k", held by "other"`) {
			t.Errorf("%s", &stderr)
		}
	})
}
