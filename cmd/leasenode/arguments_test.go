package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestUsageErrorMessages(t *testing.T) {
	for args, want := range map[string]string{
		"get":                           `"leasenode get" requires a KEY (see "leasenode get --help")`,
		"member remov":                  `unknown command "remov" for "leasenode member"; did you mean "remove"? (see "leasenode member --help")`,
		"renew a b --owner o --epoch 1": `"leasenode renew" takes one KEY, but got 2 (see "leasenode renew --help")`,
		"database import s/k a.db b.db": `"leasenode database import" takes 2 arguments, but got 3 (see "leasenode database import --help")`,
		"list a b":                      `"leasenode list" takes no arguments, but got "a"; did you mean "--prefix a"? (see "leasenode list --help")`,
		"unlock k --owner o":            `unknown command "unlock" for "leasenode"; did you mean "release"? (see "leasenode --help")`,
		"delete k":                      `unknown command "delete" for "leasenode"; did you mean "retire"? (see "leasenode --help")`,
		"dev stop":                      `unknown command "stop" for "leasenode dev"; press Ctrl-C in the terminal of "leasenode dev", or send it SIGTERM (see "leasenode dev --help")`,
		"serve --config f":              `unknown flag: --config; there is no configuration file: use flags or LEASENODE_* environment variables (see "leasenode serve --help")`,
		"serve --token-file f":          `"leasenode serve" does not use --token-file; to require tokens from clients, use --policy (see "leasenode serve --help")`,
		"--timeout 1s version":          `"leasenode version" does not use --timeout (see "leasenode version --help")`,
		"list --json":                   `unknown flag: --json; use "-o json" (see "leasenode list --help")`,
		"acquire k --wait":              `flag needs an argument: --wait; give a duration, such as --wait 30s (see "leasenode acquire --help")`,
		"settings set max-ttl=1h":       `unknown setting "max-ttl"; did you mean "max-ttl-ms"? (see "leasenode settings set --help")`,
		"evict k":                       `missing required --epoch (see "leasenode evict --help")`,
		"evict k --owner o":             `specify either KEY and --epoch, or --owner and optionally --prefix (see "leasenode evict --help")`,
		"evict --prefix p":              `specify either KEY and --epoch, or --owner and optionally --prefix (see "leasenode evict --help")`,
		"check":                         `"leasenode check" requires a DIR (see "leasenode check --help")`,
		"dev restart":                   `"leasenode dev restart" requires a NODE (see "leasenode dev restart --help")`,
		"status n1":                     `"leasenode status" takes no arguments, but got "n1" (see "leasenode status --help")`,
		"acquire k":                     `missing required --owner (see "leasenode acquire --help")`,
		"renew k":                       `missing required --epoch and --owner (see "leasenode renew --help")`,
		"acquier k":                     `unknown command "acquier" for "leasenode"; did you mean "acquire"? (see "leasenode --help")`,
		"acquir k":                      `unknown command "acquir" for "leasenode"; did you mean "acquire"? (see "leasenode --help")`,
		"xyzzy":                         `unknown command "xyzzy" for "leasenode" (see "leasenode --help")`,
		"dev restrat n1":                `unknown command "restrat" for "leasenode dev"; did you mean "restart"? (see "leasenode dev --help")`,
		"dev xyzzy":                     `unknown command "xyzzy" for "leasenode dev" (see "leasenode dev --help")`,
		"acquire k --ownr o":            `unknown flag: --ownr; did you mean "--owner"? (see "leasenode acquire --help")`,
		"renew k --epcoh 1":             `unknown flag: --epcoh; did you mean "--epoch"? (see "leasenode renew --help")`,
		"list --endpoint h:1":           `unknown flag: --endpoint; did you mean "--endpoints"? (see "leasenode list --help")`,
		"acquire k -ttl 1m":             `unknown shorthand flag: 't' in -ttl; did you mean "--ttl"? (see "leasenode acquire --help")`,
		"acquire k --xyzzy":             `unknown flag: --xyzzy (see "leasenode acquire --help")`,
		"acquire k -x":                  `unknown shorthand flag: 'x' in -x (see "leasenode acquire --help")`,
		"backup save no-dir --keep 3":   `--keep requires a directory, but "no-dir" is not one (see "leasenode backup save --help")`,
		"backup save . --keep -1":       `--keep must not be negative, got -1 (see "leasenode backup save --help")`,
		"bench --duration 1s --count 1": `--duration and --count are mutually exclusive (see "leasenode bench --help")`,
	} {
		got := invocation{cluster: fakeCluster{}}.run(strings.Fields(args)...)
		assert.Equal(t, outcome{exitUsage, "", "leasenode: " + want + "\n"}, got, args)
	}
}

func TestVersionFlag(t *testing.T) {
	assert.Equal(t, invocation{}.run("version"), invocation{}.run("--version"), "--version")
}

func TestAcquireOfHeldKeySuggestsWait(t *testing.T) {
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}}
	i.run("acquire", "k", "--owner", "o", "--ttl", "2h")
	if got := i.run("acquire", "k", "--owner", "p"); got.code != exitHeld || !strings.Contains(got.stderr, "--wait") {
		t.Errorf("acquire = %+v, want exitHeld and a hint to use --wait", got)
	}
	if got := i.run("list", "--prefix", "x", "--held"); got.stdout != "no held keys found\n" {
		t.Errorf("list printed %q, want no held keys", got.stdout)
	}
}

func TestAcquireOfOwnKeySuggestsRenew(t *testing.T) {
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}}
	i.run("acquire", "k", "--owner", "o")
	if got := i.run("acquire", "k", "--owner", "o"); got.code != exitHeld || !strings.Contains(got.stderr, "leasenode renew k --owner o --epoch 1") {
		t.Errorf("acquire = %+v, want exitHeld and a hint to renew", got)
	}
}

func TestRenewWithShorterTTLPrintsTimeLeft(t *testing.T) {
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}}
	i.run("acquire", "k", "--owner", "o", "--ttl", "5m")
	got := i.run("renew", "k", "--owner", "o", "--epoch", "1", "--ttl", "5s")
	assert.Equal(t, "renewed k: epoch 1, 5m left (a renewal never shortens a lease)\n", got.stdout, "output")
}

func TestAcquireSuggestsRenewWithSameTTL(t *testing.T) {
	store, _ := pausedStore()
	got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "o", "--ttl", "90m")
	assert.Contains(t, got.stdout, "--ttl 1h30m\n")
}

// A failed read is not reported as "not applied", and a failed status does not suggest itself.
func TestUnavailableReads(t *testing.T) {
	store, _ := pausedStore()
	faulty := leasetest.NewFaulty(store)
	for _, op := range []leasetest.Method{leasetest.Get, leasetest.List, leasetest.History} {
		faulty.FailAll(op, leasetest.Fault{Err: errors.Join(lease.ErrUnavailable, context.DeadlineExceeded)})
	}
	i := invocation{cluster: fakeCluster{Store: faulty, statusErr: lease.ErrUnavailable}}
	for _, command := range []string{"get k", "list", "history", "status"} {
		got := i.run(strings.Fields(command)...)
		assert.Equal(t, exitUnavailable, got.code, command)
		assert.NotContains(t, got.stderr, "not applied")
		assert.Contains(t, got.stderr, "unavailable")
		assert.Equal(
			t,
			command != "status",
			strings.Contains(got.stderr, `see "leasenode status"`),
			command+" names status",
		)
	}
}

func TestCompletionOfNodesAndOperations(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "cluster.json"), []byte(`{"nodes":3,"peer_port":7101}`), 0o600))
	// Cobra ends its completions with a directive for the shell: 4 offers no file names, and 6 also adds no space.
	const plain, noSpace = ":4\n", ":6\n"
	assert.Equal(
		t,
		"n1\nn2\nn3\n"+plain,
		invocation{}.run("__complete", "dev", "restart", "--data-dir", dir, "").stdout,
		"nodes",
	)
	assert.Equal(
		t,
		"n1\nn2\nn3\n"+plain,
		invocation{env: []string{"LEASENODE_DATA_DIR=" + dir}}.run("__complete", "dev", "restart", "").stdout,
		"nodes of the environment",
	)
	assert.Equal(
		t,
		"n1\nn3\n"+plain,
		invocation{}.run("__complete", "dev", "restart", "--data-dir", dir, "n2", "").stdout,
		"other nodes",
	)
	assert.Equal(
		t,
		"acquire\nrenew\nrelease\nget\n"+noSpace,
		invocation{}.run("__complete", "bench", "--op", "").stdout,
		"operations",
	)
	assert.Equal(
		t,
		"get,acquire\nget,renew\nget,release\n"+noSpace,
		invocation{}.run("__complete", "bench", "--op", "get,re").stdout,
		"more operations",
	)
}
