package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
)

// An empty argument, such as an unset variable, is rejected before any request. The fake cluster
// would panic on one.
func TestEmptyArguments(t *testing.T) {
	const unset = " (unset variable?): "
	key := func(command string) string {
		return `"leasenode ` + command + `" got an empty KEY` + unset + "provide a value"
	}
	cases := []struct {
		args string // _ stands for an empty argument
		want string
	}{
		{"acquire _ --owner o", key("acquire")},
		{"renew _ --owner o --epoch 1", key("renew")},
		{"release _ --owner o --epoch 1", key("release")},
		{"forget _ --owner o --epoch 1", key("forget")},
		{"get _", key("get")},
		{"evict _ --epoch 1", key("evict")},
		{"retire k _", `"leasenode retire" got an empty KEY` + unset + "provide a value or omit it"},
		{"lock _ -- true", "key is empty: it must be 1 to 512 bytes"},
		{"list _", `"leasenode list" takes no arguments, but got ""`},
		{"history _", `"leasenode history" got an empty KEY` + unset + "provide a value or omit it"},
		{"check _", `"leasenode check" got an empty DIR` + unset + "provide a value"},
		{"check . _", `"leasenode check" got an empty DIR` + unset + "provide a value"},
		{"member transfer _", `"leasenode member transfer" got an empty NODE` + unset + "provide a value or omit it"},
		{"dev restart _", `"leasenode dev restart" got an empty NODE` + unset + "provide a value"},
		{"status _", `"leasenode status" takes no arguments, but got ""`},
		{"bench _", `"leasenode bench" takes no arguments, but got ""`},
		{"serve _", `"leasenode serve" takes no arguments, but got ""`},
		{"version _", `"leasenode version" takes no arguments, but got ""`},
		{"dev _", `unknown command "" for "leasenode dev"`},
	}
	for _, c := range cases {
		got := invocation{cluster: fakeCluster{}}.run(withEmpty(c.args)...)
		assert.Equal(t, exitUsage, got.code, c.args+": code")
		assert.Empty(t, got.stdout, c.args+": standard output")
		if !strings.HasPrefix(got.stderr, "leasenode: "+c.want) {
			t.Errorf("%s:\n got %swant %s", c.args, got.stderr, c.want)
		}
	}
}

// withEmpty splits a command line, and replaces each "_" with an empty argument.
func withEmpty(line string) []string {
	args := strings.Fields(line)
	for i := range args {
		if args[i] == "_" {
			args[i] = ""
		}
	}
	return args
}

// Every flag rejects an empty value, except those in canBeEmpty.
func TestEmptyFlags(t *testing.T) {
	a := &app{output: newChoice("table", "json")}
	seen := map[string]int{}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		checkFlag := func(f *pflag.Flag) {
			if f.Name == "help" || f.Name == "version" || isUnused(f) || !cmd.Runnable() {
				return
			}
			if testing.Short() && seen[f.Name] > 0 && cmd.Root().PersistentFlags().Lookup(f.Name) == f {
				return // the same flag for each command
			}
			seen[f.Name]++
			checkEmptyFlag(t, cmd, f.Name)
		}
		if cmd.Name() != "guard" && cmd.Name() != "completion" {
			cmd.Flags().VisitAll(checkFlag)
			cmd.InheritedFlags().VisitAll(checkFlag)
		}
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(a.rootCommand())

	mustCover := []string{
		"key", "owner", "to", "request-id", "after", "endpoints", "output", "attr", "epoch", "data-dir", "op",
	}
	for _, name := range append(mustCover, canBeEmpty...) {
		if seen[name] == 0 {
			t.Errorf("--%s is not covered", name)
		}
	}
}

// checkEmptyFlag runs cmd with an empty value for one flag.
func checkEmptyFlag(t *testing.T, cmd *cobra.Command, name string) {
	t.Helper()
	flag := "--" + name
	args := append(placeholderArgs(cmd), flag+"=")
	got := invocation{cluster: fakeCluster{}}.run(args...)
	// Even an allowed value ends in a usage error, because required flags are missing.
	assert.Equal(t, exitUsage, got.code, "%v: code", args)

	says := func(text string) bool { return strings.Contains(got.stderr, text) }
	rejectedAsEmpty := says(flag + " is empty (unset variable?): ")
	rejectedByParser := says(`invalid argument "" for "`) && says(flag+`" flag`)
	wantRejected := !slices.Contains(canBeEmpty, name)
	assert.Equal(t, wantRejected, rejectedAsEmpty || rejectedByParser, "%v: rejection in %q", args, got.stderr)
}

// placeholderArgs returns a command line with "x" for each required argument, such as "get x" for "get KEY".
func placeholderArgs(cmd *cobra.Command) []string {
	args := strings.Fields(cmd.CommandPath())[1:]
	for _, word := range strings.Fields(cmd.Use)[1:] {
		if word[0] == '[' || word[0] == '-' {
			break
		}
		args = append(args, "x")
	}
	return args
}

// An empty value would change the meaning of these flags.
func TestEmptyFlagMessages(t *testing.T) {
	const unset = " is empty (unset variable?): "
	for args, want := range map[string]string{
		"watch --key _":                            "--key" + unset + "provide a value or omit it (see",
		"watch --after _":                          "--after" + unset + "provide a value or omit it (see",
		"acquire k --owner _":                      "--owner" + unset + "provide a value (see",
		"acquire k --owner o --attr _":             `invalid argument "" for "--attr" flag`,
		"lock k --owner _ -- true":                 "--owner" + unset + "provide a value or omit it (see",
		"get k --endpoints _":                      "--endpoints" + unset + "provide at least one host:port or omit it (see",
		"acquire k --owner o -o _":                 `invalid argument "" for "-o, --output" flag`,
		"dev restart n1 --data-dir _":              "--data-dir" + unset,
		"bench --op _":                             "--op" + unset,
		"release k --owner o --epoch _":            `invalid argument "" for "--epoch" flag`,
		"acquire k --owner o --request-id _":       "--request-id" + unset + "provide a value or omit it (see",
		"release k --owner o --epoch 1 --to _":     "--to" + unset + "provide a value or omit it (see",
		"renew k --owner _ --epoch 1":              "--owner" + unset + "provide a value (see",
		"serve --data-dir _ --id n1 --peer-addr h": "--data-dir" + unset + "provide a value (see",
	} {
		got := invocation{cluster: fakeCluster{}}.run(withEmpty(args)...)
		if got.code != exitUsage || got.stdout != "" || !strings.HasPrefix(got.stderr, "leasenode: "+want) {
			t.Errorf("%s:\n got %+v\nwant %s", args, got, want)
		}
	}
	store, _ := pausedStore()
	got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "o", "--attr", "a=")
	assert.Equal(t, exitOK, got.code, "an attribute may be empty")
}

func TestEmptyVariablesDoNotWeakenAProxy(t *testing.T) {
	for _, name := range []string{"LISTEN_TLS_CERT", "LISTEN_TLS_KEY", "LISTEN_TLS_CA", "SQLITE", "CALLBACK"} {
		got := invocation{env: []string{"LEASENODE_" + name + "="}}.run("proxy")
		assert.Contains(t, got.stderr, "LEASENODE_"+name+" is empty")
	}
}
