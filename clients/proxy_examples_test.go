//go:build unix

package clients_test

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/internal/test/clustertest"
)

// startProxy runs app behind a proxy at addr. It returns a function that kills app and waits for the
// proxy to exit.
func startProxy(t *testing.T, c *clustertest.Cluster, addr string, app *exec.Cmd) (kill func()) {
	pidFile := filepath.Join(t.TempDir(), "pid")
	cmd := groupCommand(t, programs.Leasenode(t), "proxy", "--endpoints", c.Endpoints()[0], "--listen", addr,
		"--upstream", c.FreeAddr(), "--ttl", "1m", "--service", "tenants", "--key", "/tenants/{key}/",
		"--callback", "/leasenode", "--", "sh", "-c", `echo $$ >"$0"; exec "$@"`, pidFile)
	cmd.Args, cmd.Stderr = append(cmd.Args, app.Args...), t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return func() {
		text, err := os.ReadFile(pidFile)
		require.NoError(t, err)
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		require.NoError(t, err)
		require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
		_ = cmd.Wait()
	}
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

func TestNodeExampleHandsOffState(t *testing.T) {
	longParallel(t)
	c, dir := clustertest.Start(t, programs.Leasenode(t), 1), t.TempDir()
	node, _ := exec.LookPath("node24") // from .ci/install
	start := func() (tenants string, kill func()) {
		addr, check := c.FreeAddr(), []string{"-e", "new (require('node:sqlite').DatabaseSync)(':memory:').serialize()"}
		app := command(t, cmp.Or(node, "node"), check, "../examples/node/app.mjs", dir, "http://"+addr)
		return addr + "/tenants/", startProxy(t, c, addr, app)
	}
	a, killA := start()
	b, killB := start()
	callProxy(t, c, "POST", a+"acme/notes", "one")
	callProxy(t, c, "POST", b+"acme/notes", "two")
	killA()
	callProxy(t, c, "POST", b+"acme/notes", "three")
	c.Eventually("only a marker and a checkpoint remain", func(context.Context) bool {
		names, _ := filepath.Glob(dir + "/*/*/*/*")
		return len(names) == 2
	})
	killB()

	// Go moves Node's checkpoint to a key whose directory name is escaped and truncated.
	objects, err := statestore.OpenDirectory(dir)
	require.NoError(t, err)
	h, err := holder.New(c.Dial(), holder.Config{})
	require.NoError(t, err)
	defer func() { _ = h.Shutdown(t.Context()) }()
	var checkpoint []byte
	require.NoError(t, h.Run(t.Context(), "tenants/acme", func(ctx context.Context, l *holder.Lease) error {
		_, checkpoint, err = statestore.Open(ctx, objects, l)
		return cmp.Or(err, l.Forget(ctx))
	}))
	long := url.PathEscape(strings.Repeat("É_x", 20))
	require.NoError(t, h.Run(t.Context(), "tenants/"+long, func(ctx context.Context, l *holder.Lease) error {
		state, _, err := statestore.Open(ctx, objects, l)
		if err == nil {
			err = state.Publish(ctx, checkpoint)
		}
		_, _, reopenErr := statestore.Open(ctx, objects, l) // leaves a marker for Node to follow
		return cmp.Or(err, reopenErr)
	}))
	a, _ = start()
	require.JSONEq(t, `["one","two","three"]`, callProxy(t, c, "GET", a+long+"/notes", ""))
	require.JSONEq(t, `[]`, callProxy(t, c, "GET", a+"acme/notes", ""))
}

func TestPythonExampleFencesWrites(t *testing.T) {
	longParallel(t)
	db, check := filepath.Join(t.TempDir(), "db"), []string{"-c", "import sqlite3"}
	app := command(t, "python3", check, "../examples/python/app.py", db)
	c := clustertest.Start(t, programs.Leasenode(t), 1)
	increment := func(addr string) string { return callProxy(t, c, "POST", addr+"/tenants/acme/count", "") }
	a, b := c.FreeAddr(), c.FreeAddr()
	killA, _ := startProxy(t, c, a, app), startProxy(t, c, b, app)
	require.Equal(t, "1", increment(a))
	require.Equal(t, "2", increment(b))
	killA()
	require.Equal(t, "3", increment(b))

	// The cached value must not overwrite that of a newer owner.
	const takeOver = `import sqlite3, sys
sqlite3.connect(sys.argv[1]).executescript("UPDATE counters SET epoch = epoch + 1, value = 10")`
	require.NoError(t, command(t, "python3", check, "-c", takeOver, db).Run())
	require.Equal(t, "11", increment(b))
}
