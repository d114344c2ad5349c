package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

// The environment sets flags that configure a client or a server, but never the arguments of a lease operation.
func TestEnvironment(t *testing.T) {
	cases := []struct {
		name string
		env  []string
		args string
		want string // in standard output, or in standard error if the code is not 0
		code int
	}{
		{
			name: "invalid value",
			env:  []string{"LEASENODE_TIMEOUT=-"},
			args: "get k",
			code: exitUsage, want: "LEASENODE_TIMEOUT=-",
		},
		{
			name: "flag takes precedence",
			env:  []string{"LEASENODE_TIMEOUT=-"},
			args: "get k --timeout 1s",
			code: exitOK, want: `"epoch":0`,
		},
		{
			name: "empty does not select the default",
			env:  []string{"LEASENODE_TIMEOUT="},
			args: "get k",
			code: exitUsage, want: "LEASENODE_TIMEOUT is empty",
		},
		{
			name: "last value wins",
			env:  []string{"LEASENODE_TIMEOUT=-", "LEASENODE_TIMEOUT=1s"},
			args: "get k",
			code: exitOK, want: `"epoch":0`,
		},
		{
			name: "server flag with a dash",
			env:  []string{"LEASENODE_LOG_LEVEL=loud"},
			args: "dev",
			code: exitUsage, want: "LEASENODE_LOG_LEVEL=loud",
		},
		{
			name: "required server flag",
			env:  []string{"LEASENODE_ID=N", "LEASENODE_PEER_ADDR=h:1", "LEASENODE_API_ADDR=h:2", "LEASENODE_CLUSTER=n1=h:1"},
			args: "serve --data-dir d",
			code: exitUsage, want: `the name "N"`,
		},
		{
			name: "flag of another command",
			env:  []string{"LEASENODE_NODES=many"},
			args: "get k",
			code: exitOK, want: `"epoch":0`,
		},
		{
			name: "ignored for the owner",
			env:  []string{"LEASENODE_OWNER=env"},
			args: "acquire k",
			code: exitUsage, want: "missing required --owner",
		},
		{
			name: "ignored for the ttl",
			env:  []string{"LEASENODE_TTL=1h"},
			args: "acquire k --owner o",
			code: exitOK, want: `"remaining_ms":10000`,
		},
		{
			name: "ignored for the attributes",
			env:  []string{"LEASENODE_ATTR=a=1,b=2"},
			args: "acquire k --owner o",
			code: exitOK, want: `"attributes":{}`,
		},
		{
			name: "ignored for the request ID",
			env:  []string{"LEASENODE_REQUEST_ID=" + strings.Repeat("x", 65)},
			args: "acquire k --owner o",
			code: exitOK, want: `"epoch":1`,
		},
		{
			name: "ignored for the successor",
			env:  []string{"LEASENODE_TO=x"},
			args: "release k --owner o --epoch 1 --owner-has-stopped",
			code: exitLost, want: "was never granted",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			store, _ := pausedStore()
			cli := invocation{cluster: fakeCluster{Store: store}, env: append(c.env, "LEASENODE_OUTPUT=json")}
			got := cli.run(strings.Fields(c.args)...)
			assert.Equal(t, c.code, got.code, "exit code")
			text := got.stdout
			if c.code != 0 {
				text = got.stderr
			}
			assert.Contains(t, text, c.want)
		})
	}
}

// The variables that lock exports must not set flags of nested leasenode commands.
func TestLockVariablesDoNotSetFlags(t *testing.T) {
	env := []string{"LEASENODE_KEY=job/a", "LEASENODE_EPOCH=7"}
	var request lease.WatchRequest
	invocation{env: env, cluster: fakeCluster{Watcher: fakeWatch{err: lease.ErrUnavailable, request: &request}}}.run("watch")
	assert.Equal(t, lease.WatchRequest{Selection: lease.HeldOnly}, request, "watch request")
	for _, command := range []string{"renew", "release", "forget"} {
		store, _ := pausedStore()
		got := invocation{env: env, cluster: fakeCluster{Store: store}}.run(command, "other", "--owner", "z")
		assert.Equal(t, exitUsage, got.code, command)
		assert.Contains(t, got.stderr, "--epoch", command)
	}
}

// TestHelpNamesEnvironment checks that the help names the environment variable of
// exactly those flags that can come from it, and that every command has a description
// and an example.
func TestHelpNamesEnvironment(t *testing.T) {
	a := &app{output: newChoice("table", "json")}
	named := map[string][]string{}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		if cmd.Short == "" || (cmd.Runnable() && cmd.Example == "") {
			t.Errorf("%s lacks a description or an example", cmd.CommandPath())
		}
		cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
			if strings.Contains(f.Usage, "[$"+envName(f.Name)+"]") {
				named[cmd.CommandPath()] = append(named[cmd.CommandPath()], f.Name)
			}
			if strings.Count(f.Usage, "[$") > 1 {
				t.Errorf("usage of --%s of %s = %q, want at most one environment variable", f.Name, cmd.CommandPath(), f.Usage)
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(a.rootCommand())
	want := map[string][]string{
		"leasenode": {
			"cluster-id", "endpoints", "hedge-delay", "literal", "output", "timeout", "tls-ca", "tls-cert", "tls-key",
			"token-file",
		},
		"leasenode dev": {
			"api-port", "data-dir", "log-level", "max-keys", "metrics-port", "nodes",
			"otlp-endpoint", "peer-port", "tls",
		},
		"leasenode proxy": {
			"access-log", "advertise", "alarm", "allow-exposed-upstream", "callback", "capacity", "client-timeout", "drain-timeout", "grace-period",
			"hang-timeout", "health", "idle-timeout", "key", "keyless", "listen", "listen-tls-ca",
			"listen-tls-cert", "listen-tls-key", "log-format", "log-level", "metrics-addr", "no-balance",
			"priority", "service", "shutdown-delay", "sqlite", "sqlite-history-mib", "sqlite-link", "sqlite-retention", "sqlite-timeout",
			"start-timeout", "ttl", "upstream",
		},
		"leasenode serve": {
			"allow-unauthenticated", "allowed-hosts", "api-addr", "api-listen", "calls-mib", "client-connections", "cluster", "data-dir",
			"dial", "election-timeout", "hold-version", "id", "join", "log-format", "log-level",
			"log-tail-mib", "max-keys", "metrics-addr", "otlp-endpoint", "peer-addr", "peer-listen",
			"peer-tls-ca", "peer-tls-cert", "peer-tls-key", "peer-tls-mode", "policy", "priority", "snapshot-mib",
			"web-origin",
		},
	}
	assert.Equal(t, fmt.Sprint(want), fmt.Sprint(named), "flags that name a variable")
}

func TestCompletion(t *testing.T) {
	got := invocation{}.run("completion", "bash")
	assert.Equal(t, 0, got.code, "exit code")
	assert.Contains(t, got.stdout, "leasenode")
	assert.Equal(t, "table\njson\n:4\n", invocation{}.run("__complete", "get", "-o", "").stdout, "values of -o")
}

func TestRoundedDuration(t *testing.T) {
	for in, want := range map[time.Duration]string{
		12345 * time.Millisecond: "12.3s",
		999 * time.Microsecond:   "1ms",
		0:                        "0s",
		100 * time.Millisecond:   "100ms",
		61234 * time.Millisecond: "1m1s",
		24 * time.Hour:           "24h",
		10 * time.Hour:           "10h",
		10 * time.Minute:         "10m",
		90 * time.Minute:         "1h30m",
		10 * time.Second:         "10s",
	} {
		assert.Equal(t, want, roundedDuration(in), "length")
	}
}
