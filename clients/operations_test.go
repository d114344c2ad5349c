//go:build unix

package clients_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios follow the procedures in docs/operations while a holder works. Each runs once for every client
// library l, through its driver d: a small program that executes requests and reports events (see driver_test.go). The
// request "run" works under a lease until that is fenced. A fence would show up as an unexpected event, and fail the
// test.

// procedureTTLMs outlasts the restart of a node on a busy machine.
const procedureTTLMs = 30_000

// wantWorking checks that the driver can make calls, and that its work has not stopped.
func (d *driver) wantWorking() {
	d.t.Helper()
	d.do(driverRequest{Op: "job", Key: rand.Text()}, "finished")
}

// wantRenewing is like wantWorking, but first waits for a renewal of scenarioKey.
func (d *driver) wantRenewing(cluster *clustertest.Cluster) {
	d.t.Helper()
	awaitRenewal(cluster)
	d.wantWorking()
}

func awaitRenewal(cluster *clustertest.Cluster) {
	t, c := cluster.T, cluster.Dial()
	t.Helper()
	before := read(t, c, scenarioKey).Record.LeaseUntil
	cluster.Eventually("the lease is renewed", func(context.Context) bool {
		return read(t, c, scenarioKey).Record.LeaseUntil > before
	})
}

func changeMember(cluster *clustertest.Cluster, action lease.MemberAction, node int) {
	cluster.T.Helper()
	c := cluster.Dial()
	change := lease.MemberChange{Action: action, ID: cluster.Nodes[node].ID}
	cluster.Eventually(change.String(), func(ctx context.Context) bool { return c.ChangeMember(ctx, change) == nil })
}

// The procedures are a rolling restart, a leadership transfer and the replacement of a lost disk.
func scenarioMaintenance(t *testing.T, l language) {
	cluster := scenarioCluster(t, 3)
	d := l.start(t, driverConfig{TTLMs: procedureTTLMs}, cluster)
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	for node := range cluster.Nodes {
		cluster.Restart(node)
		d.wantWorking()
	}

	next := (cluster.Leader() + 1) % len(cluster.Nodes)
	changeMember(cluster, lease.MemberTransfer, next)
	d.wantWorking()

	cluster.Kill(next)
	cluster.Nodes[next].DataDir = t.TempDir()
	cluster.Start(next)
	d.wantWorking()
	changeMember(cluster, lease.MemberReplace, next)
	changeMember(cluster, lease.MemberPromote, next)
	d.wantRenewing(cluster)
}

// The driver knows only the first node, through the relay r, a proxy that records the traffic. A second node is added,
// and moves to another address. Then the first is removed, so the driver must have discovered the second. So must each
// of the roles, even the idle client.
func scenarioMembership(t *testing.T, l language) {
	cluster := stoppedCluster(t, 2)
	cluster.Peers = proccluster.ClusterFlag(cluster.Nodes[:1])
	cluster.Start(0)
	cluster.Init(0)
	d, r := l.startRelayed(t, driverConfig{TTLMs: procedureTTLMs}, cluster)
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	roles := l.startRoles(t, driverConfig{TTLMs: procedureTTLMs, relayed: true}, cluster)

	if l.name != "Go" {
		// HTTP clients must send this header, or a node would reject host names that it does not know.
		r.await(requests, "sec-leasenode-client")
	}

	added := &cluster.Nodes[1]
	cluster.Command = func(int) proccluster.Command {
		return proccluster.Command{Path: cluster.Binary, Args: added.JoinArgs(cluster.Nodes[:1])}
	}
	cluster.Start(1)
	changeMember(cluster, lease.MemberAdd, 1)
	added.APIAddr = cluster.FreeAddr()
	cluster.Restart(1)
	for _, r := range append(roles.relays, r) {
		r.await(responses, added.APIAddr) // the process has been told the new address
	}
	changeMember(cluster, lease.MemberPromote, 1)
	changeMember(cluster, lease.MemberRemove, 0)
	cluster.Kill(0)
	d.wantRenewing(cluster)
	roles.wantUnharmed()
}

// newAuthority returns a directory with a CA and its certificates for n1 and worker.
func newAuthority(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	require.NoError(t, certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"127.0.0.1"}}, time.Now()))
	require.NoError(t, certs.Issue(dir, certs.Request{Name: "worker"}, time.Now()))
	return dir
}

// secureCluster starts a node with the certificates in dir, and returns it with the files of worker.
func secureCluster(t *testing.T, dir string, flags ...string) (*clustertest.Cluster, client.TLSFiles) {
	t.Helper()
	cluster := scenarioCluster(t, 1) // initialized without a policy
	cluster.KillAll()
	files := client.TLSFiles{CA: filepath.Join(dir, certs.CAFile)}
	files.Cert, files.Key = certs.Paths(dir, "worker")
	cert, key := certs.Paths(dir, "n1")
	cluster.Flags = func(int) []string {
		return append(flags, "--tls-cert", cert, "--tls-key", key, "--tls-ca", files.CA, "--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", files.CA)
	}
	cluster.Options = []client.Option{client.WithTLS(files)}
	cluster.Start(0)
	return cluster, files
}

func tlsEnv(files client.TLSFiles) []string {
	return []string{"LEASENODE_TLS_CA=" + files.CA, "LEASENODE_TLS_CERT=" + files.Cert, "LEASENODE_TLS_KEY=" + files.Key}
}

// Rotating the CA includes renewing every certificate.
func scenarioCARotation(t *testing.T, l language) {
	dir := newAuthority(t)
	next := newAuthority(t)
	cluster, files := secureCluster(t, dir)
	d := l.start(t, driverConfig{TTLMs: procedureTTLMs, env: tlsEnv(files)}, cluster)
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	roles := l.startRoles(t, driverConfig{TTLMs: procedureTTLMs, env: tlsEnv(files)}, cluster)
	// install replaces the file name in dir with the concatenation of its versions in the source directories.
	install := func(name string, sources ...string) {
		var content []byte
		for _, source := range sources {
			part, err := os.ReadFile(filepath.Join(source, name))
			require.NoError(t, err)
			content = append(content, part...)
		}
		require.NoError(t, atomicfile.Write(filepath.Join(dir, name), content, 0o600))
		d.wantWorking()
	}

	// Trust both CAs, replace the certificates, and then trust only the new CA.
	install(certs.CAFile, dir, next)
	for _, name := range []string{"n1", "worker"} {
		cert, key := certs.Paths("", name)
		install(key, next)
		install(cert, next)
	}
	install(certs.CAFile, next)
	cluster.Restart(0) // so that no old connection is left
	d.wantRenewing(cluster)
	roles.wantUnharmed()
}

// scenarioTokenRotation replaces the driver's token file and revokes the old token. The driver must
// keep renewing without a restart, and the roles must go on. A client whose file keeps the old token must get a final
// error for its watch and its wait.
func scenarioTokenRotation(t *testing.T, l language) {
	dir := newAuthority(t)
	former := rand.Text()
	next := rand.Text()
	policy := filepath.Join(dir, "policy.yaml")
	token := filepath.Join(dir, "token")
	forgotten := filepath.Join(dir, "forgotten")
	accept := func(tokens ...string) {
		text := []byte("rules: [{identities: [worker], permissions: [hold, read], keys: ['*']}]\ntokens:\n")
		for _, token := range tokens {
			text = fmt.Appendf(text, "- {identity: worker, sha256: '%x'}\n", sha256.Sum256([]byte(token)))
		}
		require.NoError(t, atomicfile.Write(policy, text, 0o600))
	}
	accept(former, next)
	for _, path := range []string{token, forgotten} {
		require.NoError(t, atomicfile.Write(path, []byte(former+"\n"), 0o600))
	}
	cluster, files := secureCluster(t, dir, "--policy", policy)
	using := func(token string) driverConfig {
		return driverConfig{TTLMs: procedureTTLMs, env: []string{"LEASENODE_TLS_CA=" + files.CA, "LEASENODE_TOKEN_FILE=" + token}}
	}
	d := l.start(t, using(token), cluster)
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	roles := l.startRoles(t, using(token), cluster)
	revoked := l.start(t, using(forgotten), cluster)
	revoked.do(driverRequest{Op: "watch", Prefix: "unused/"}, "reset")
	revoked.expect("synced")
	revoked.send(driverRequest{Op: "job", Key: scenarioKey})
	roles.awaitWaiters(scenarioKey, 1)
	var revokedLock *driver
	if slices.Contains(l.styles, supervised) {
		revokedLock = roles.startCandidate(using(forgotten), supervised, scenarioKey)
		roles.awaitWaiters(scenarioKey, 2)
	}

	require.NoError(t, atomicfile.Write(token, []byte(next+"\n"), 0o600))
	accept(next)
	require.ElementsMatch(t, []driverEvent{
		{Event: "error", Reason: "UNAUTHENTICATED"},
		{Event: "error", Reason: "UNAUTHENTICATED", Key: scenarioKey},
	}, []driverEvent{revoked.next(), revoked.next()})
	if revokedLock != nil {
		require.Equal(t, 1, revokedLock.awaitExit().ExitCode(), "exit code of lock")
		require.Contains(t, revokedLock.log(), "unauthenticated")
	}
	d.wantRenewing(cluster)
	roles.wantUnharmed()
}
