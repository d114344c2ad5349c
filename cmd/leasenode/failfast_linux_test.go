package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// These tests check which commands give up at once when the cluster cannot serve them, and which keep retrying.
// runDialing runs a command line in this process with the real client, and launch starts leasenode as a child process.

// Nothing listens at the endpoints. Every command that is not meant to wait must say so at once. An endpoint that is a
// web server gets its own hint.
func TestCommandsFailFastWithoutCluster(t *testing.T) {
	refused := strings.Join(porttest.Addrs(t, 3), ",")
	for _, line := range timedCommands() {
		waits := line == "init" || strings.HasPrefix(line, "lock") || strings.HasPrefix(line, "watch") ||
			strings.Contains(line, "--follow") || strings.Contains(line, "--wait")
		if !waits {
			assertFailsFast(t, "--endpoints "+refused+" "+line, "connection refused")
		}
	}
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	assertFailsFast(t, "get k --endpoints "+web.Listener.Addr().String(), "(this is an HTTP port")
}

// A node is running, but has not been initialized. Short commands fail at once, whereas lock waits for the init.
func TestCommandsFailFastBeforeInit(t *testing.T) {
	addrs := porttest.Addrs(t, 3)
	apiAddr, peerAddr, deadAddr := addrs[0], addrs[1], addrs[2]
	node := launch(t, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", apiAddr, "--peer-addr", peerAddr, "--cluster", "n1="+peerAddr)
	assert.Equal(t, exitOK, runDialing(t.Context(), "health --endpoints "+apiAddr+" --timeout "+waitTimeout.String()).code, "health")

	deadAndLive := " --endpoints " + deadAddr + "," + apiAddr
	for _, line := range []string{"acquire k --owner o", "get k", "list --stale", "settings get", "backup save -"} {
		assertFailsFast(t, line+deadAndLive, "the cluster is not initialized")
	}

	// lock logs the node's error, which ends with "... or for a restore if it replaces a lost cluster", and retries.
	lock := launchWith(t, withDefaultTimeout, "lock", "k", "--endpoints", apiAddr, "--", "true")
	polltest.Eventually(t, waitTimeout, "lock reports the cause", func() bool {
		return strings.Contains(lock.stderr.String(), `a lost cluster: unavailable: not applied, safe to retry; retrying`)
	})

	// After the init, both a short command and the waiting lock succeed.
	assert.Equal(t, exitOK, runDialing(t.Context(), "init --endpoints "+apiAddr+" --timeout "+waitTimeout.String()).code, "init")
	assert.Equal(t, exitOK, runDialing(t.Context(), "get k --stale"+deadAndLive).code, "with one endpoint down")
	assert.Equal(t, exitOK, lock.finish(t).code, "lock")
	node.terminate(t)
	node.finish(t)
}

// assertFailsFast checks that a command names the cause without having waited for its timeout.
func assertFailsFast(t *testing.T, line, cause string) {
	t.Helper()
	got := runDialing(t.Context(), line)
	assert.Equal(t, exitUnavailable, got.code, line)
	assert.Contains(t, got.stderr, cause, line)
	assert.NotContains(t, got.stderr, "gave up", line)
}

// A command that waits, or has an explicit --timeout, must still be retrying when it is canceled after 100 ms.
func TestWaitingCommandsRetryWithoutCluster(t *testing.T) {
	refused := porttest.Addrs(t, 1)[0]
	for _, line := range []string{"init", "watch", "acquire k --owner o --wait 1m", "get k --timeout 1m"} {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		if got := runDialing(ctx, "--endpoints "+refused+" "+line); ctx.Err() == nil {
			t.Errorf("%s did not wait: %+v", line, got)
		}
		cancel()
	}
}
