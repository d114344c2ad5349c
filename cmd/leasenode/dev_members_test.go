package main

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// TestDevMembers changes the members of a dev cluster, all of whose connections are secured:
// one node is added, another is removed, and a third loses its data. A second start has the
// nodes that are left.
func TestDevMembers(t *testing.T) {
	t.Parallel()
	ports := porttest.Row(t, 2*devcluster.MaxNodes)
	d := &devCluster{dir: t.TempDir(), nodes: 3, api: ports}
	d.args = []string{
		"dev", "--data-dir", d.dir, "--api-port", strconv.Itoa(ports), "--peer-port", strconv.Itoa(ports + devcluster.MaxNodes),
		"--tls", "-o", "json",
	}
	d.start(t)
	files := devcluster.Plan{Dir: d.dir}.ClientTLS()
	secured := func(args ...string) outcome {
		return d.client(t, append(args, "--tls-cert", files.Cert, "--tls-key", files.Key, "--tls-ca", files.CA)...)
	}
	done := func(what string, got outcome) {
		t.Helper()
		if got.code != exitOK {
			t.Fatalf("%s: %+v", what, got)
		}
	}
	if got := launch(t, "status", "--endpoints", d.endpoints(), "--timeout", "1s").finish(t); got.code == exitOK {
		t.Error("a client without a certificate is served")
	}
	done("acquire", secured("acquire", "k", "--owner", "o", "--ttl", "1h"))

	added := launch(t, "dev", "add", "--data-dir", d.dir).finish(t)
	done("dev add", added)
	if !strings.HasPrefix(added.stdout, "started n4: process ") || !strings.Contains(added.stdout, "member add n4") {
		t.Errorf("dev add: %+v", added)
	}
	done("member add", secured("member", "add", "n4"))
	done("member remove", secured("member", "remove", "n1"))
	polltest.Eventually(t, patience, "dev says that n1 has stopped", func() bool {
		return strings.Contains(d.stderr.String(), "n1 was removed from the cluster and has stopped")
	})

	d.kill(t, "n2")
	polltest.Eventually(t, patience, "dev says that the rest serves", func() bool {
		return strings.Contains(d.stderr.String(), "2 of 3 nodes are running, the cluster is still available")
	})
	if err := os.RemoveAll(filepath.Join(d.dir, "n2")); err != nil {
		t.Fatal(err)
	}
	emptied := launch(t, "dev", "restart", "n2", "--data-dir", d.dir).finish(t)
	if emptied.code != exitFailed || !strings.Contains(emptied.stderr, "member replace n2") {
		t.Errorf("dev restart of a node without data: %+v", emptied)
	}
	done("member replace", secured("member", "replace", "n2"))
	d.interrupt(t)
	check(t, "code", d.finish(t).code, exitOK)

	d.start(t)
	var ids []string
	for _, n := range d.ready.Nodes {
		ids = append(ids, n.ID)
	}
	if !slices.Equal(ids, []string{"n2", "n3", "n4"}) {
		t.Errorf("the second start has %v", ids)
	}
	d.nodes = 4 // for the endpoints
	done("renew", secured("renew", "k", "--owner", "o", "--epoch", "1"))
	d.interrupt(t)
	check(t, "code", d.finish(t).code, exitOK)
}
