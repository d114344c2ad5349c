package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// damagedValues has what files make of the value "a", and the cause that the error must name.
var damagedValues = map[string]string{
	`"a"`:           "quotes",
	`'a'`:           "quotes",
	`“a”`:           "quotes",
	`"a"/b`:         "quotes",
	`b/"a"`:         "quotes",
	"a # shared":    "comment",
	"a\t#shared":    "comment",
	"# a":           "comment",
	"\ufeffa":       "byte order mark",
	"b/\ufeffa":     "byte order mark",
	"a\r":           "control character",
	"a ":            "white space",
	"\u00a0a":       "white space",
	"${DIR}/a":      "not expanded",
	"a-$(POD_NAME)": "not expanded",
	"$HOME/a":       "not expanded",
	"$STORE":        "not expanded",
	"$S3_URL/a":     "not expanded",
	"${STORE:-a}":   "not expanded",
	"/mnt/$STAGE/a": "not expanded",
	"~/a":           "not expanded",
}

// eachFlag calls f for each flag that a command defines.
func eachFlag(f func(*cobra.Command, *pflag.Flag)) {
	eachCommand((&app{output: newChoice("table", "json")}).rootCommand(), func(cmd *cobra.Command) {
		flags := cmd.NonInheritedFlags()
		if cmd.Name() == "status" { // stands for the commands that have the global flags
			flags = cmd.InheritedFlags()
		}
		flags.VisitAll(func(flag *pflag.Flag) {
			if cmd.Runnable() && !isUnused(flag) && flag.Name != "help" && flag.Name != "version" {
				f(cmd, flag)
			}
		})
	})
}

func TestDamagedValueIsRejectedInEveryFlagAndVariable(t *testing.T) {
	t.Chdir(t.TempDir())
	flags, variables := 0, 0
	eachFlag(func(cmd *cobra.Command, f *pflag.Flag) {
		if f.Name == "attr" || f.Name == "by" || f.Name == "owner" { // free text
			return
		}
		flags++
		args := placeholderArgs(cmd)
		got := invocation{}.run(append(args, "--"+f.Name+`="a"`)...)
		assert.Equal(t, exitUsage, got.code, f.Name)
		assert.Regexp(t, "invalid --"+f.Name+": .*quotes", got.stderr)
		if !fromEnvironment(cmd, f.Name) {
			return
		}
		variables++
		got = invocation{env: []string{envName(f.Name) + "=a # b"}}.run(args...)
		assert.Equal(t, exitUsage, got.code, f.Name)
		assert.Regexp(t, envName(f.Name)+": .*comment", got.stderr)

		if cmd.Name() == "dev" && f.Name != "nodes" {
			args = append(args, "--nodes=2") // which is invalid, so that no cluster starts
		}
		got = invocation{env: []string{envName(f.Name) + "="}}.run(args...)
		mayBeEmpty := slices.Contains([]string{
			"peer-listen", "api-listen", "dial", "metrics-addr",
			"cluster", "join", "allowed-hosts", "web-origin", "otlp-endpoint", "keyless",
		}, f.Name)
		assert.Equal(t, !mayBeEmpty, strings.Contains(got.stderr, envName(f.Name)+" is empty"), "%s: %s", f.Name, got.stderr)
	})
	assert.Greater(t, flags, 100)
	assert.Greater(t, variables, 50)
}

func TestAnyVariableIsRejectedInAPathThatGetsData(t *testing.T) {
	t.Chdir(t.TempDir())
	store, _ := pausedStore()
	for _, value := range []string{"$store", "notes-$STAGE", "s3://$Bucket/notes", "~", "~ann/notes"} {
		for _, args := range [][]string{{"proxy", "--sqlite"}, {"proxy", "--sqlite-link"}, {"serve", "--data-dir"}} {
			got := invocation{}.run(append(args, value)...)
			assert.Equal(t, exitUsage, got.code, args)
			assert.Contains(t, got.stderr, "not expanded", args)
		}
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", value, "--owner", `"Jenkins" build #42`)
		assert.Equal(t, exitOK, got.code, got.stderr)
	}
}

func TestDamagedValueIsRejectedUnlessItIsLiteral(t *testing.T) {
	store, _ := pausedStore()
	cluster := fakeCluster{Store: store}
	for value, cause := range damagedValues {
		for _, got := range []outcome{
			invocation{}.run("lock", value, "--", "true"),
			invocation{}.run("get", "--", value),
			invocation{env: []string{"LEASENODE_LITERAL=true"}}.run("get", value, "--literal=false"),
			invocation{env: []string{"LEASENODE_SQLITE=" + value}}.run("proxy"),
		} {
			assert.Equal(t, exitUsage, got.code, "%q", value)
			assert.Regexp(t, cause+".*--literal", got.stderr, "%q", value)
		}
		got := invocation{env: []string{"LEASENODE_SQLITE=" + value, "LEASENODE_LITERAL=true"}}.run("proxy")
		assert.Contains(t, got.stderr, "missing required", "%q", value)
		if strings.ContainsAny(value, "\r\t") { // no key has a control character
			continue
		}
		got = invocation{cluster: cluster}.run("acquire", value, "--owner", value, "--literal")
		require.Equal(t, exitOK, got.code, got.stderr)
		assert.Regexp(t, "leasenode release .*--literal", got.stdout+got.stderr)
		got = invocation{cluster: cluster, env: []string{"LEASENODE_LITERAL=true"}}.
			run("release", value, "--owner", value, "--epoch", "1", "--owner-has-stopped")
		assert.Equal(t, exitOK, got.code, got.stderr)
	}
}

func TestDamagedValueIsNotFoundInOrdinaryNames(t *testing.T) {
	store, _ := pausedStore()
	for _, key := range []string{"#general", "issue#7", "o'brien", `disk 3.5"`, "songs/'til", "a b", "$5", "{a}", "été"} {
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", key, "--owner", key, "--attr", `note=see #7 `)
		assert.Equal(t, exitOK, got.code, got.stderr)
	}
	got := invocation{cluster: fakeCluster{}, env: []string{"LEASENODE_ENDPOINTS=\ufeffa:1 ", `LEASENODE_OUTPUT="json"`}}.
		run("settings", "get", "-o", "json")
	assert.Equal(t, exitOK, got.code, "a list has its own separators, and a flag hides its variable: %s", got.stderr)
	assert.Equal(t, exitOK, invocation{}.run("__complete", "get", `"a`).code)
}

func TestDamagedVariableNameIsRejected(t *testing.T) {
	for _, name := range []string{"\ufeffLEASENODE_ENDPOINTS", "LEASENODE_ENDPOINTS ", "export LEASENODE_ENDPOINTS"} {
		got := invocation{env: []string{name + "=a:1"}}.run("status")
		assert.Equal(t, exitUsage, got.code)
		assert.Contains(t, got.stderr, "name it LEASENODE_ENDPOINTS")
	}
}

func TestDamagedValueErrorOmitsThePassword(t *testing.T) {
	got := invocation{env: []string{`LEASENODE_ENDPOINTS="http://u:s3cret@a:1"`}}.run("status")
	assert.Contains(t, got.stderr, "quotes")
	assert.NotContains(t, got.stderr, "s3cret")
	assert.NotContains(t, got.stderr, "--literal", "no address has quotes")
}

func TestNumberWithLeadingZerosIsDecimalInEveryFlag(t *testing.T) {
	flags := 0
	eachFlag(func(_ *cobra.Command, f *pflag.Flag) {
		if !strings.Contains(f.Value.Type(), "int") {
			return
		}
		flags++
		for text, want := range map[string]string{
			"010": "10", "0000012345": "12345", "09": "9", "000": "0", "0": "0", "100": "100", "0_10": "10", "01_000": "1000", "0x10": "16",
		} {
			require.NoError(t, f.Value.Set(text), f.Name)
			assert.Equal(t, want, f.Value.String(), "--%s %s", f.Name, text)
		}
		assert.Error(t, f.Value.Set("0 1"), f.Name)
	})
	assert.Greater(t, flags, 25)
}
