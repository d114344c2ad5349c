package main

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// healths is a cluster of nodes by endpoint. An endpoint without an entry does not answer.
type healths map[string]client.Health

func (h healths) run(args ...string) outcome {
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

// TestHealth checks that alive is who answers, and that readiness counts only if asked for: a
// probe that restarts a node must not do so because others are down.
func TestHealth(t *testing.T) {
	nodes := healths{"ready:1": {Serving: true, Ready: true}, "behind:1": {Serving: true, Problem: "catching up"}, "alone:1": {}}
	for _, c := range []struct {
		endpoints           string
		alive, alsoReady    int
		aliveText, problems string
	}{
		{"ready:1", exitOK, exitOK, "yes yes", `""`},
		{"behind:1", exitOK, exitUnavailable, "yes no", `"catching up"`},
		{"alone:1", exitOK, exitUnavailable, "yes no", `"not ready"`},
		{"down:1", exitUnavailable, exitUnavailable, "no no", `"unavailable, retry (refused)"`},
		{"ready:1,down:1", exitUnavailable, exitUnavailable, "yes yes", `""`},
		{"alone:1,ready:1", exitOK, exitUnavailable, "yes no", `"not ready"`},
	} {
		table := nodes.run("health", "--endpoints", c.endpoints)
		check(t, c.endpoints+": alive", table.code, c.alive)
		check(t, c.endpoints+": standard error", table.stderr, "")
		first := strings.Fields(strings.Split(table.stdout, "\n")[1])
		check(t, c.endpoints+": table", strings.Join(first[1:3], " "), c.aliveText)
		ready := nodes.run("health", "--endpoints", c.endpoints, "--ready", "-o", "json")
		check(t, c.endpoints+": ready", ready.code, c.alsoReady)
		if !strings.HasPrefix(ready.stdout, `{"nodes":[{"endpoint":"`) || !strings.Contains(ready.stdout, `"problem":`+c.problems+"}") || strings.Count(ready.stdout, "\n") != 1 {
			t.Errorf("%s: %s", c.endpoints, ready.stdout)
		}
	}
	check(t, "no endpoint", nodes.run("health", "--endpoints", "ready").code, exitUsage)
}

// TestHealthTimeout checks that a probe has its answer in time, and which nodes did not give one.
func TestHealthTimeout(t *testing.T) {
	for what, endpoints := range deadEndpoints(t) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		var stdout, stderr bytes.Buffer
		code := run(ctx, process{name: "leasenode", args: []string{"health", "--endpoints", endpoints, "--timeout", "300ms"}, stdout: &stdout, stderr: &stderr, dial: dialCluster})
		check(t, what+": code", code, exitUnavailable)
		check(t, what+": ended by itself", ctx.Err(), nil)
		for _, endpoint := range strings.Split(endpoints, ",") {
			if !regexp.MustCompile(regexp.QuoteMeta(endpoint) + ` +no +no +no response`).MatchString(stdout.String()) {
				t.Errorf("%s: %s is not said to be down:\n%s%s", what, endpoint, &stdout, &stderr)
			}
		}
		cancel()
	}
}
