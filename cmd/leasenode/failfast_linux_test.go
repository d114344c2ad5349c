package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestCommandsFailAtOnceWithoutCluster(t *testing.T) {
	refused := strings.Join(porttest.Addrs(t, 3), ",")
	for _, line := range timedCommands() {
		waits := line == "init" || strings.HasPrefix(line, "lock") || strings.HasPrefix(line, "watch") ||
			strings.Contains(line, "--follow") || strings.Contains(line, "--wait")
		if !waits {
			failsAtOnce(t, "--endpoints "+refused+" "+line, "connection refused")
		}
	}
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	failsAtOnce(t, "get k --endpoints "+web.Listener.Addr().String(), "(this is an HTTP port")
}

func TestCommandsFailAtOnceBeforeInit(t *testing.T) {
	addrs := porttest.Addrs(t, 3)
	node := launch(t, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", addrs[0], "--peer-addr", addrs[1], "--cluster", "n1="+addrs[1])
	check(t, "health", runDialing(t.Context(), "health --endpoints "+addrs[0]+" --timeout "+patience.String()).code, exitOK)
	both := " --endpoints " + addrs[2] + "," + addrs[0]
	for _, line := range []string{"acquire k --owner o", "get k", "list --stale", "settings get", "audit", "backup save -"} {
		failsAtOnce(t, line+both, "the cluster is not initialized")
	}
	lock := launch(t, "lock", "k", "--endpoints", addrs[0], "--", "true")
	polltest.Eventually(t, patience, "lock reports the cause", func() bool {
		return strings.Contains(lock.stderr.String(), `"leasenode init": unavailable: not applied, safe to retry; retrying`)
	})
	check(t, "init", runDialing(t.Context(), "init --endpoints "+addrs[0]+" --timeout "+patience.String()).code, exitOK)
	check(t, "with one endpoint down", runDialing(t.Context(), "get k --stale"+both).code, exitOK)
	check(t, "lock", lock.finish(t).code, exitOK)
	node.terminate(t)
	node.finish(t)
}

// failsAtOnce checks that a command names the cause without having waited for its timeout.
func failsAtOnce(t *testing.T, line, cause string) {
	t.Helper()
	got := runDialing(t.Context(), line)
	if got.code != exitUnavailable || !strings.Contains(got.stderr, cause) || strings.Contains(got.stderr, "gave up") {
		t.Errorf("%s: %+v", line, got)
	}
}

func TestWaitingCommandsRetryWithoutCluster(t *testing.T) {
	refused := porttest.Addrs(t, 1)[0]
	for _, line := range []string{"init", "watch", "audit --follow", "acquire k --owner o --wait 1m", "get k --timeout 1m"} {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		if got := runDialing(ctx, "--endpoints "+refused+" "+line); ctx.Err() == nil {
			t.Errorf("%s did not wait: %+v", line, got)
		}
		cancel()
	}
}
