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

func (h healthByEndpoint) run(args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := run(context.Background(), process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, dial: func(endpoints []string, _ ...client.Option) (clusterClient, error) {
		health, ok := h[endpoints[0]]
		if !ok || len(endpoints) != 1 {
			return fakeCluster{statusErr: fmt.Errorf("health: %w (refused)", lease.ErrUnavailable)}, nil
		}
		return fakeCluster{health: health}, nil
	}})
	return outcome{code, stdout.String(), stderr.String()}
}

// A node is alive if it responds. Readiness counts only with --ready, so that a liveness probe does
// not restart a node because its peers are down.
func TestHealth(t *testing.T) {
	nodes := healthByEndpoint{"ready:1": {Serving: true, Ready: true}, "behind:1": {Serving: true, Problem: "catching up"}, "alone:1": {}}
	for _, c := range []struct {
		endpoints           string
		alive, alsoReady    int    // the exit codes without and with --ready
		aliveText, problems string // the first node's ALIVE and READY columns, and its problem in JSON
	}{
		{"ready:1", exitOK, exitOK, "yes yes", `""`},
		{"behind:1", exitOK, exitUnavailable, "yes no", `"catching up"`},
		{"alone:1", exitOK, exitUnavailable, "yes no", `"not ready"`},
		{"down:1", exitUnavailable, exitUnavailable, "no no", `"unavailable, retry (refused)"`},
		{"ready:1,down:1", exitUnavailable, exitUnavailable, "yes yes", `""`},
		{"alone:1,ready:1", exitOK, exitUnavailable, "yes no", `"not ready"`},
	} {
		table := nodes.run("health", "--endpoints", c.endpoints)
		assert.Equal(t, c.alive, table.code, c.endpoints+": alive")
		assert.Empty(t, table.stderr, c.endpoints+": standard error")
		first := strings.Fields(strings.Split(table.stdout, "\n")[1])
		assert.Equal(t, c.aliveText, strings.Join(first[1:3], " "), c.endpoints+": table")
		ready := nodes.run("health", "--endpoints", c.endpoints, "--ready", "-o", "json")
		assert.Equal(t, c.alsoReady, ready.code, c.endpoints+": ready")
		if !strings.HasPrefix(ready.stdout, `{"nodes":[{"endpoint":"`) || !strings.Contains(ready.stdout, `"problem":`+c.problems+"}") || strings.Count(ready.stdout, "\n") != 1 {
			t.Errorf("health --ready at %s printed %s, want one JSON line with problem %s", c.endpoints, ready.stdout, c.problems)
		}
	}
	assert.Equal(t, exitUsage, nodes.run("health", "--endpoints", "ready").code, "no endpoint")
}

// TestHealthTimeout checks that the command exits on time and names the unresponsive nodes.
func TestHealthTimeout(t *testing.T) {
	for what, endpoints := range deadEndpoints(t) {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		var stdout, stderr bytes.Buffer
		code := run(ctx, process{name: "leasenode", args: []string{"health", "--endpoints", endpoints, "--timeout", "300ms"}, stdout: &stdout, stderr: &stderr, dial: dialCluster})
		assert.Equal(t, exitUnavailable, code, what+": code")
		assert.NoError(t, ctx.Err(), what+": exited before the test's deadline")
		for _, endpoint := range strings.Split(endpoints, ",") {
			if !regexp.MustCompile(regexp.QuoteMeta(endpoint) + ` +no +no +no response`).MatchString(stdout.String()) {
				t.Errorf("%s: %s is not reported as down:\n%s%s", what, endpoint, &stdout, &stderr)
			}
		}
		cancel()
	}
}
