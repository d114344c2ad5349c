package main

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestOptionsOfTheUsersCommandAreNotOurs(t *testing.T) {
	for _, ours := range []string{
		"lock k", "lock --quiet k --ttl 1s", "-o table lock --ttl=1s k -otable", "lock k --owner=--",
		"database exec s/k --sqlite dir", "proxy", "proxy --no-balance --key main",
	} {
		for _, theirs := range []string{"", "-h db", "--help", "-v", "-o json", "--timeout soon", "--ttl --x", "-h -- x"} {
			got := invocation{}.run(strings.Fields(ours + " ./dump " + theirs)...)
			assert.Equal(t, exitUsage, got.code, "%s ./dump %s", ours, theirs)
			assert.Contains(t, got.stderr, `requires "--" before the command`, "%s ./dump %s", ours, theirs)
			assert.Empty(t, got.stdout)
		}
	}
	for _, args := range []string{"lock -h", "lock k --help", "lock k -h -- ls", "database exec s/k -h", "proxy -h ./app"} {
		got := invocation{}.run(strings.Fields(args)...)
		assert.Equal(t, exitOK, got.code, args)
		assert.Contains(t, got.stdout, "Usage:", args)
	}
}

func TestFlagDoesNotTakeTheNextForItsValue(t *testing.T) {
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}}
	for args, want := range map[string]string{
		"acquire k --owner --literal":                  `--owner needs a value, but "--literal" follows`,
		"acquire k --owner --ttl=5s":                   `--owner needs a value, but "--ttl" follows`,
		"acquire k --owner --ttl 5s":                   `--owner needs a value, but "--ttl" follows`,
		"list -o --held":                               `--output needs a value, but "--held" follows`,
		"lock k --owner --quiet -- ./dump":             `--owner needs a value, but "--quiet" follows`,
		"lock k --owner -- ./dump":                     `--owner needs a value, but "--" follows`,
		"proxy --access-log --service notes -- ./dump": `--access-log needs a value, but "--service" follows`,
	} {
		got := i.run(strings.Fields(args)...)
		assert.Equal(t, exitUsage, got.code, args)
		assert.Contains(t, got.stderr, want, args)
	}
	assert.Equal(t, "no keys found\n", i.run("list").stdout)
	assert.Equal(t, exitOK, i.run("acquire", "k", "--owner=--literal").code)
	assert.Equal(t, exitOK, i.run("acquire", "l", "--owner", "-1").code)
}

func TestEndpointsAreReadAsAList(t *testing.T) {
	const list = " a:1,\r\nhttp://b:2/ c:3,"
	for _, p := range []process{{args: []string{"--endpoints", list}}, {env: []string{"LEASENODE_ENDPOINTS=" + list}}} {
		var dialed []string
		p.args = append(p.args, "settings", "get")
		p.stdout, p.stderr = new(bytes.Buffer), new(bytes.Buffer)
		p.dial = func(endpoints []string, _ ...client.Option) (clusterClient, error) {
			dialed = endpoints
			return fakeCluster{}, nil
		}
		assert.Equal(t, exitOK, run(t.Context(), p), p.stderr)
		assert.Equal(t, []string{"a:1", "b:2", "c:3"}, dialed)
	}
	got := invocation{env: []string{"LEASENODE_ENDPOINTS=, "}}.run("status")
	assert.Equal(t, exitUsage, got.code, "a list without items does not select the default")
}

// The lists of pflag drop every line but the first.
func TestEveryListFlagSplitsAlike(t *testing.T) {
	a := &app{output: newChoice("table", "json")}
	eachCommand(a.rootCommand(), func(cmd *cobra.Command) {
		cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "stringSlice" {
				assert.NoError(t, f.Value.Set("a, b\nc,"))
				assert.Equal(t, []string{"a", "b", "c"}, f.Value.(pflag.SliceValue).GetSlice(), f.Name)
			}
		})
	})
}

func TestUnusableInputIsRejectedWhereItEnters(t *testing.T) {
	dir := t.TempDir()
	// Without --cluster, no node starts even if the value is accepted.
	serve := []string{"serve", "--id", "n1", "--data-dir", dir, "--peer-addr", "127.0.0.1:1", "--api-addr", "127.0.0.1:2"}
	for flag, value := range map[string]string{
		"api-addr":      "10.0.0.1 172.17.0.1:7201",
		"peer-addr":     "10.0.0.1 :7101",
		"join":          "'a:1'",
		"dial":          "n2=a,b:1",
		"allowed-hosts": `"a,b"`,
		"web-origin":    "example.org",
		"otlp-endpoint": "http://a,b:4317",
	} {
		got := invocation{}.run(append(serve[:len(serve):len(serve)], "--"+flag, value)...)
		assert.Equal(t, exitUsage, got.code, flag)
		assert.Contains(t, got.stderr, flag+": ")
	}
	for args, want := range map[string]string{
		"cert node n1 a:7201 --dir DIR":        "invalid HOST",
		"kubernetes join n1 --node a":          "--node",
		"database import s/k - --sqlite DIR":   "regular file",
		"database import s/k DIR --sqlite DIR": "regular file",
		"database export s/k - --sqlite DIR":   "regular file",
		"init --restore DIR":                   "regular file",
	} {
		words := strings.Fields(args)
		for i := range words {
			words[i] = strings.Replace(words[i], "DIR", dir, 1)
		}
		got := invocation{}.run(words...)
		assert.Equal(t, exitUsage, got.code, args)
		assert.Contains(t, got.stderr, want, args)
	}
}

func TestTrailingControlCharacterIsRejected(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, args := range []string{
		"serve --data-dir=x\r", "proxy --sqlite store\r -- app", "backup save b\r", "backup save -- b\r",
		"cert client bob\r", "cert token bob\r", "status\r", "get k --timeout 1s\r", "lock k\r -- true",
	} {
		got := invocation{}.run(strings.Split(args, " ")...)
		assert.Equal(t, exitUsage, got.code, "%q", args)
		assert.Regexp(t, `\\r" ends with a control character.*CRLF`, got.stderr, "%q", args)
	}
	got := invocation{env: []string{"LEASENODE_DATA_DIR=x\r"}}.run("serve")
	assert.Equal(t, exitUsage, got.code)
	assert.Regexp(t, `LEASENODE_DATA_DIR.*CRLF`, got.stderr)

	root := (&app{output: newChoice("table", "json")}).rootCommand()
	for _, args := range []string{
		"lock k -- printf a\r", "proxy -- app \n", "database exec s/k -- app \t", "guard 3 4 1s -- app \r",
		`lock k -- echo "a" #`, "status --endpoints a:1\r", "status --endpoints=a:1\n",
	} {
		_, err := (&app{args: strings.Split(args, " ")}).checkCommandLine(root)
		assert.NoError(t, err, "%q", args)
	}
	got = invocation{cluster: fakeCluster{}, env: []string{"LEASENODE_ENDPOINTS=a:1\r"}}.run("settings", "get")
	assert.Equal(t, exitOK, got.code, got.stderr)
}

func TestErrorShowsACarriageReturn(t *testing.T) {
	assert.Equal(t, `open a\r/b; c`, new(app).message(errors.New("open a\r/b\r\nc")))
}

func TestRejectedTokenNamesItsFile(t *testing.T) {
	assert.Contains(t, (&app{tokenFile: "a.token"}).message(lease.ErrUnauthenticated), "a.token")
}

func TestHelpFlagBetweenOperandsIsNotOurs(t *testing.T) {
	for _, args := range []string{"lock pg_dump -h db", "lock man --help ls", "database exec psql -h db"} {
		got := invocation{}.run(strings.Fields(args)...)
		assert.Equal(t, exitUsage, got.code, args)
		assert.Contains(t, got.stderr, `requires "--" before the command`, args)
	}
}

func TestEndpointErrorsOmitThePassword(t *testing.T) {
	for _, endpoint := range []string{"http://u:s3cret@a:1", "u:s3cret@a:1", "https://u:p@/s3cret@a:1"} {
		got := invocation{}.run("get", "k", "--endpoints", endpoint)
		assert.Equal(t, exitUsage, got.code)
		_, err := dialCluster([]string{endpoint})
		for _, message := range []string{got.stderr, err.Error()} {
			assert.Contains(t, message, "xxxxx@a:1")
			assert.NotContains(t, message, "s3cret")
		}
	}
}

func TestCertNodeRejectsAZone(t *testing.T) {
	got := invocation{}.run("cert", "node", "n2", "fe80::1%eth0", "--dir", t.TempDir())
	assert.Equal(t, exitUsage, got.code)
	assert.Contains(t, got.stderr, "or a zone")
}
