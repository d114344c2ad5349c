package main

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// healthByEndpoint maps endpoints to their health. Other endpoints do not respond.
type healthByEndpoint map[string]client.Health

func (h healthByEndpoint) dial(endpoints []string, _ ...client.Option) (clusterClient, error) {
	health, ok := h[endpoints[0]]
	if !ok || len(endpoints) != 1 { // each node must be asked on its own
		return fakeCluster{statusErr: fmt.Errorf("health: %w (refused)", lease.ErrUnavailable)}, nil
	}
	return fakeCluster{health: health}, nil
}

func (h healthByEndpoint) run(args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := run(context.Background(), process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, dial: h.dial})
	return outcome{code, stdout.String(), stderr.String()}
}

// A node is alive if it responds. Readiness counts only with --ready, so that a liveness probe does
// not restart a node because its peers are down.
func TestHealth(t *testing.T) {
	nodes := healthByEndpoint{
		"ready:1":  {Serving: true, Ready: true},
		"behind:1": {Serving: true, Problem: "catching up"},
		"alone:1":  {},
	}
	for _, c := range []struct {
		endpoints             string
		code, codeWithReady   int    // the exit codes without and with --ready
		alive, ready, problem string // what is printed for the first node
	}{
		{
			endpoints: "ready:1", code: exitOK, codeWithReady: exitOK,
			alive: "yes", ready: "yes", problem: "",
		},
		{
			endpoints: "behind:1", code: exitOK, codeWithReady: exitUnavailable,
			alive: "yes", ready: "no", problem: "catching up",
		},
		{
			endpoints: "alone:1", code: exitOK, codeWithReady: exitUnavailable,
			alive: "yes", ready: "no", problem: "not ready",
		},
		{
			endpoints: "down:1", code: exitUnavailable, codeWithReady: exitUnavailable,
			alive: "no", ready: "no", problem: "unavailable, retry (refused)",
		},
		{
			endpoints: "ready:1,down:1", code: exitUnavailable, codeWithReady: exitUnavailable,
			alive: "yes", ready: "yes", problem: "",
		},
		{
			endpoints: "alone:1,ready:1", code: exitOK, codeWithReady: exitUnavailable,
			alive: "yes", ready: "no", problem: "not ready",
		},
	} {
		table := nodes.run("health", "--endpoints", c.endpoints)
		assert.Equal(t, c.code, table.code, c.endpoints+": alive")
		assert.Empty(t, table.stderr, c.endpoints+": standard error")
		firstRow := strings.Fields(strings.Split(table.stdout, "\n")[1])
		assert.Equal(t, c.alive, firstRow[1], c.endpoints+": ALIVE column")
		assert.Equal(t, c.ready, firstRow[2], c.endpoints+": READY column")

		ready := nodes.run("health", "--endpoints", c.endpoints, "--ready", "-o", "json")
		assert.Equal(t, c.codeWithReady, ready.code, c.endpoints+": ready")
		assert.Regexp(t, `^\{"nodes":\[\{"endpoint":"`, ready.stdout)
		assert.Contains(t, ready.stdout, fmt.Sprintf(`"problem":%q}`, c.problem))
		assert.Equal(t, 1, strings.Count(ready.stdout, "\n"), c.endpoints+": lines of JSON")
	}
	assert.Equal(t, exitUsage, nodes.run("health", "--endpoints", "ready").code, "no endpoint")
}

// TestHealthTimeout checks that the command exits on time and names the unresponsive nodes.
func TestHealthTimeout(t *testing.T) {
	for what, endpoints := range deadEndpoints(t) {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		var stdout, stderr bytes.Buffer
		args := []string{"health", "--endpoints", endpoints, "--timeout", "300ms"}
		code := run(ctx, process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, dial: dialCluster})
		assert.Equal(t, exitUnavailable, code, what+": code")
		assert.NoError(t, ctx.Err(), what+": exited before the test's deadline")
		for endpoint := range strings.SplitSeq(endpoints, ",") {
			if !regexp.MustCompile(regexp.QuoteMeta(endpoint) + ` +no +no +no response`).MatchString(stdout.String()) {
				t.Errorf("%s: %s is not reported as down:\n%s%s", what, endpoint, &stdout, &stderr)
			}
		}
		cancel()
	}
}
