package main

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestUnauthenticatedPortIsRejectedBeforeAnyWrite(t *testing.T) {
	t.Parallel()
	port := porttest.Row(t, 2)
	peer := portblock.Addr(port + 1)
	dir := filepath.Join(t.TempDir(), "data")
	got := launch(t, "serve", "--id", "n1", "--data-dir", dir,
		"--api-addr", portblock.Addr(port), "--api-listen", ":"+strconv.Itoa(port),
		"--peer-addr", peer, "--cluster", "n1="+peer).finish(t)
	require.Equal(t, exitUsage, got.code, got.stderr)
	require.Contains(t, got.stderr, "--tls-cert")
	require.Contains(t, got.stderr, "--allow-unauthenticated")
	require.NoDirExists(t, dir)
}

// The peer port is on loopback, so only the API port is reported.
func TestUnauthenticatedPortIsReported(t *testing.T) {
	t.Parallel()
	port := porttest.Row(t, 2)
	api := portblock.Addr(port)
	peer := portblock.Addr(port + 1)
	p := launch(t, "serve",
		"--id", "n1", "--data-dir", t.TempDir(),
		"--api-addr", api, "--api-listen", ":"+strconv.Itoa(port), "--allow-unauthenticated",
		"--peer-addr", peer, "--cluster", "n1="+peer)
	polltest.Eventually(t, waitTimeout, "the node warns", func() bool {
		return strings.Contains(p.stderr.String(), "ports=api\n")
	})
	warnings := map[string]string{
		"table": "n1 accepts unauthenticated connections from the network (api)",
		"json":  `"unauthenticated":["api"]`,
	}
	for format, want := range warnings {
		status := launch(t, "status", "--endpoints", api, "-o", format, "--timeout", waitTimeout.String())
		polltest.Eventually(t, waitTimeout, "status prints "+want, func() bool {
			return strings.Contains(status.stdout.String(), want)
		})
	}
}

// An operator's first commands, on nodes with TLS and a policy, must report only what is really wrong.
func TestFirstCommandsRaiseNoFalseAlarm(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	for _, args := range []string{"init", "node n0 127.0.0.1", "node n1 127.0.0.1", "node n2 127.0.0.1", "client admin"} {
		require.Equal(t, exitOK, runDialing(t.Context(), "cert --dir "+dir+" "+args).code)
	}
	require.NoError(t, os.WriteFile(path("policy.yaml"), []byte("rules: [{identities: [admin], permissions: [admin]}]"), 0o600))
	tlsFlags := func(name string) string {
		return fmt.Sprintf(" --tls-cert %s --tls-key %s --tls-ca %s", path(name+".pem"), path(name+"-key.pem"), path("ca.pem"))
	}
	addrs := porttest.Addrs(t, 6)
	for i := range 3 {
		own := tlsFlags(fmt.Sprint("n", i))
		own += strings.ReplaceAll(own, "--tls", "--peer-tls")
		launch(t, strings.Fields(fmt.Sprintf(
			"serve --id n%d --data-dir %s --api-addr %s --peer-addr %s --cluster n0=%s,n1=%s,n2=%s --policy %s"+own,
			i, t.TempDir(), addrs[i], addrs[3+i], addrs[3], addrs[4], addrs[5], path("policy.yaml")))...)
	}
	endpoints := " --endpoints " + strings.Join(addrs[:3], ",")
	admin := endpoints + tlsFlags("admin") + " --timeout " + waitTimeout.String()
	require.Equal(t, exitOK, runDialing(t.Context(), "health"+admin).code)

	assert.NotContains(t, runDialing(t.Context(), "status"+admin).stdout, "different policies")
	require.Equal(t, exitOK, runDialing(t.Context(), "init"+admin).code)
	status := runDialing(t.Context(), "status"+admin).stdout
	assert.Equal(t, 3, strings.Count(status, " yes "), status)

	plaintext := runDialing(t.Context(), "status"+endpoints)
	assert.Regexp(t, "^leasenode: the node may require TLS", plaintext.stderr)
	assert.NotContains(t, plaintext.stderr, "gave up")
	assert.NotContains(t, plaintext.stderr, "nodes are running")
}

func TestServeBlamesThePortOnlyIfItIsInUse(t *testing.T) {
	t.Parallel()
	taken := httptest.NewServer(nil)
	defer taken.Close()
	peer := porttest.Addrs(t, 1)[0]
	for api, inUse := range map[string]bool{taken.Listener.Addr().String(): true, "192.0.2.1:7201": false} {
		got := launch(t, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", api,
			"--peer-addr", peer, "--cluster", "n1="+peer, "--allow-unauthenticated").finish(t)
		assert.Contains(t, got.stderr, "api-addr: listen")
		assert.Equal(t, inUse, strings.Contains(got.stderr, "another port"), got.stderr)
	}
}
