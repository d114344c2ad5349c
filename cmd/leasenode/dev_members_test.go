package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// TestDevMembers adds, removes and replaces a node of a TLS cluster. The membership survives a
// restart.
func TestDevMembers(t *testing.T) {
	testsize.Full(t, "dev limits how long a node may take")
	t.Parallel()
	d := startDev(t, 3, "--tls")
	files := devcluster.Plan{Dir: d.dir}.ClientTLS()
	runWithTLS := func(args ...string) outcome {
		return d.client(t, append(args, "--tls-cert", files.Cert, "--tls-key", files.Key, "--tls-ca", files.CA)...)
	}
	requireOK := func(what string, got outcome) {
		t.Helper()
		if got.code != exitOK {
			t.Fatalf("%s = %+v, want success", what, got)
		}
	}
	if got := launch(t, "status", "--endpoints", d.endpoints(), "--timeout", "1s").finish(t); got.code == exitOK {
		t.Error("a client without a certificate is served")
	}
	requireOK("acquire", runWithTLS("acquire", "k", "--owner", "o", "--ttl", "1h"))

	added := launch(t, "dev", "add", "--data-dir", d.dir).finish(t)
	requireOK("dev add", added)
	if !strings.HasPrefix(added.stdout, "started n4: process ") || !strings.Contains(added.stdout, "member add n4") {
		t.Errorf("dev add = %+v, want n4 started and a hint to run member add", added)
	}
	requireOK("member add", runWithTLS("member", "add", "n4"))
	requireOK("member remove", runWithTLS("member", "remove", "n1"))
	polltest.Eventually(t, waitTimeout, "dev reports that n1 has stopped", func() bool {
		return strings.Contains(d.stderr.String(), "n1 was removed from the cluster and has stopped")
	})

	d.kill(t, "n2")
	polltest.Eventually(t, waitTimeout, "dev reports that the cluster is available", func() bool {
		return strings.Contains(d.stderr.String(), "2 of 3 nodes are running, the cluster is still available")
	})
	require.NoError(t, os.RemoveAll(filepath.Join(d.dir, "n2")))
	emptied := launch(t, "dev", "restart", "n2", "--data-dir", d.dir).finish(t)
	if emptied.code != exitFailed || !strings.Contains(emptied.stderr, "member replace n2") {
		t.Errorf("dev restart of a node without data: %+v, want a failure that suggests member replace", emptied)
	}
	requireOK("member replace", runWithTLS("member", "replace", "n2"))
	d.interrupt(t)
	assert.Equal(t, exitOK, d.finish(t).code, "exit code")

	d.start(t)
	var ids []string
	for _, n := range d.ready.Nodes {
		ids = append(ids, n.ID)
	}
	if !slices.Equal(ids, []string{"n2", "n3", "n4"}) {
		t.Errorf("members after the restart = %v, want [n2 n3 n4]", ids)
	}
	d.nodes = 4 // for the endpoints
	requireOK("renew", runWithTLS("renew", "k", "--owner", "o", "--epoch", "1"))
	d.interrupt(t)
	assert.Equal(t, exitOK, d.finish(t).code, "exit code")
}
