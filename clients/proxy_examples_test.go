//go:build unix

package clients_test

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
)

// replica is an application behind a proxy.
type replica struct {
	addr    string
	proxy   *exec.Cmd
	pidFile string // of the application
}

// startReplica gives the replica its own temporary directory, so replicas share only the store.
func startReplica(t *testing.T, c *clustertest.Cluster, store string, app *exec.Cmd) replica {
	dir := t.TempDir()
	r := replica{addr: c.FreeAddr(), pidFile: filepath.Join(dir, "pid")}
	r.proxy = groupCommand(t, programs.Leasenode(t), "proxy", "--endpoints", c.Endpoints()[0], "--listen", r.addr,
		"--upstream", c.FreeAddr(), "--ttl", "10s", "--shutdown-delay", "0", "--service", "notes", "--key", "/tenants/{key}/",
		"--sqlite", store, "--", "sh", "-c", `echo $$ >"$0"; exec "$@"`, r.pidFile)
	r.proxy.Args = append(r.proxy.Args, app.Args...)
	r.proxy.Env = append(os.Environ(), "TMPDIR="+dir)
	r.proxy.Stderr = t.Output()
	require.NoError(t, r.proxy.Start())
	t.Cleanup(func() { _ = r.proxy.Wait() })
	return r
}

func (r replica) notes(tenant string) string { return r.addr + "/tenants/" + tenant + "/notes" }

func (r replica) killApplication(t *testing.T) {
	text, err := os.ReadFile(r.pidFile)
	require.NoError(t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	require.Error(t, r.proxy.Wait())
}

func (r replica) killProxy(t *testing.T) {
	require.NoError(t, r.proxy.Process.Kill())
	require.Error(t, r.proxy.Wait())
}

func (r replica) shutDown(t *testing.T) {
	require.NoError(t, r.proxy.Process.Signal(syscall.SIGTERM))
	require.NoError(t, r.proxy.Wait())
}

// callProxy retries a request until it is executed, and returns the body of the successful response.
func callProxy(t *testing.T, c *clustertest.Cluster, method, target, body string) string {
	var result []byte
	c.Eventually("the request is executed", func(context.Context) bool {
		request, err := http.NewRequestWithContext(t.Context(), method, "http://"+target, strings.NewReader(body))
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			require.ErrorIs(t, err, syscall.ECONNREFUSED)
			return false
		}
		defer response.Body.Close()
		result, err = io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Contains(t, []int{200, 204, 503}, response.StatusCode, "%s", result)
		return response.StatusCode != http.StatusServiceUnavailable
	})
	return string(result)
}

func TestNodeExampleKeepsNotes(t *testing.T) {
	longParallel(t)
	check := []string{"-e", "require('node:sqlite')"}
	testKeepsNotes(t, command(t, "node", check, "../examples/node/app.mjs"))
}

func TestPythonExampleKeepsNotes(t *testing.T) {
	longParallel(t)
	check := []string{"-c", "import sqlite3"}
	testKeepsNotes(t, command(t, "python3", check, "../examples/python/app.py"))
}

// testKeepsNotes runs one replica at a time, so the one that it stops is always the owner.
func testKeepsNotes(t *testing.T, app *exec.Cmd) {
	c := clustertest.Start(t, programs.Leasenode(t), 1)
	store := t.TempDir()

	owner := startReplica(t, c, store, app)
	callProxy(t, c, "POST", owner.notes("acme"), "one")
	owner.killApplication(t)

	owner = startReplica(t, c, store, app)
	require.JSONEq(t, `["one"]`, callProxy(t, c, "GET", owner.notes("acme"), ""))
	callProxy(t, c, "POST", owner.notes("acme"), "two")
	owner.killProxy(t)

	owner = startReplica(t, c, store, app)
	require.JSONEq(t, `["one","two"]`, callProxy(t, c, "GET", owner.notes("acme"), ""))
	callProxy(t, c, "POST", owner.notes("acme"), "três")
	owner.shutDown(t)

	owner = startReplica(t, c, store, app)
	require.JSONEq(t, `["one","two","três"]`, callProxy(t, c, "GET", owner.notes("acme"), ""))
	require.JSONEq(t, `[]`, callProxy(t, c, "GET", owner.notes("other"), ""))
}
