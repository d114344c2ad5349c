//go:build unix

package clients_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios check how each client library uses its session. TestScenarios runs them for each language l.
//
// A scenario controls a driver d, a program that runs one holder in that language (see driver_test.go). d.do sends it a
// request, and expects the named event next. A "run" request starts work under a lease, which reports "started" and
// "stopped", and reacquires its key after a loss. d.wantRenewing checks that the work goes on past another renewal.

// otherKey shares a session with scenarioKey.
const otherKey = "other"

// noFormerSession makes awaitAttached accept any session.
const noFormerSession = 0

// runAttached starts work on each key, and returns the session to which the holder attaches them.
func (d *driver) runAttached(cluster *clustertest.Cluster, keys ...string) lease.SessionID {
	d.t.Helper()
	for _, key := range keys {
		d.do(driverRequest{Op: "run", Key: key}, "started")
	}
	return awaitAttached(cluster, noFormerSession, keys...)
}

// awaitAttached waits until the keys share a session other than former, and returns it.
func awaitAttached(cluster *clustertest.Cluster, former lease.SessionID, keys ...string) (session lease.SessionID) {
	cluster.T.Helper()
	c := cluster.Dial()
	cluster.Eventually("the keys share a new session", func(context.Context) bool {
		session = read(cluster.T, c, keys[0]).Record.Session
		isElsewhere := func(key string) bool { return read(cluster.T, c, key).Record.Session != session }
		return session != 0 && session != former && !slices.ContainsFunc(keys, isElsewhere)
	})
	return session
}

// scenarioAtRest checks that leases need no renewals of their own once they are attached to a
// session.
func scenarioAtRest(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	session := d.runAttached(cluster, scenarioKey, otherKey)
	cluster.Eventually("only the session is renewed for a TTL", func(context.Context) bool {
		now := read(t, c, scenarioKey).Now
		entries := append(history(t, c, scenarioKey), history(t, c, otherKey)...)
		withinLastTTL := func(e lease.HistoryEntry) bool { return now.Sub(e.At) <= scenarioTTLMs*time.Millisecond }
		return !slices.ContainsFunc(entries, withinLastTTL)
	})
	d.wantRenewing(cluster)
	require.Equal(t, session, awaitAttached(cluster, noFormerSession, scenarioKey, otherKey), "session")
}

// The holder releases an evicted lease once the work has stopped, and its other work continues.
func scenarioEviction(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	session := d.runAttached(cluster, scenarioKey, otherKey)
	evict(t, c)
	require.Equal(t, scenarioKey, d.expect("stopped").Key, "key")
	require.Equal(t, uint64(2), d.expect("started").Epoch, "epoch after reacquiring")
	require.Equal(t, session, awaitAttached(cluster, noFormerSession, scenarioKey, otherKey), "session")
	d.wantRenewing(cluster)
}

// The holder stops the work on a key that another process has released, and its other work continues.
func scenarioForeignRelease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	session := d.runAttached(cluster, scenarioKey, otherKey)
	r := read(t, c, scenarioKey).Record
	_, err := c.Release(t.Context(), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
	require.NoError(t, err)
	require.Equal(t, scenarioKey, d.expect("stopped").Key, "key")
	require.Equal(t, uint64(2), d.expect("started").Epoch, "epoch after reacquiring")
	require.Equal(t, session, awaitAttached(cluster, noFormerSession, scenarioKey, otherKey), "session")
	d.wantRenewing(cluster)
}

// A session's renewals report a released key until somebody acknowledges the report. Here another process releases the
// key and acknowledges that itself, while the holder is paused. The holder must still stop the work on that key.
func scenarioForeignAcknowledgement(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	session := d.runAttached(cluster, scenarioKey, otherKey)
	r := read(t, c, scenarioKey).Record
	require.NoError(t, d.process.Signal(syscall.SIGSTOP))
	_, err := c.Release(t.Context(), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
	require.NoError(t, err)
	_, err = c.RenewSession(t.Context(), lease.RenewSessionRequest{Session: session, Owner: r.Owner, Acknowledged: 1})
	require.NoError(t, err)
	require.NoError(t, d.process.Signal(syscall.SIGCONT))
	require.Equal(t, scenarioKey, d.expect("stopped").Key, "key")
	require.Equal(t, uint64(2), d.expect("started").Epoch, "epoch after reacquiring")
	awaitAttached(cluster, noFormerSession, scenarioKey, otherKey)
	d.wantRenewing(cluster)
}

// releaseFailer fails the releases of the Go driver, which a relay cannot find in gRPC traffic.
type releaseFailer struct{ *client.Client }

func (releaseFailer) Release(context.Context, lease.ReleaseRequest) (lease.Result, error) {
	return lease.Result{}, lease.ErrUnavailable
}

func (releaseFailer) BatchRelease(context.Context, []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return nil, lease.ErrUnavailable
}

// scenarioFailedRelease makes the release of an attached lease fail. The session must stop
// extending that lease, and keep extending the other.
func scenarioFailedRelease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioTTLMs, FailReleases: true}, cluster)
	r.lose(requests, "/v1/release")
	d.do(driverRequest{Op: "acquire", Key: otherKey}, "acquired")
	session := d.runAttached(cluster, scenarioKey)
	awaitAttached(cluster, noFormerSession, scenarioKey, otherKey)
	givenUp := read(t, c, otherKey).Now
	d.send(driverRequest{Op: "release", Key: otherKey})
	awaitFree(cluster, otherKey)
	require.LessOrEqual(t, read(t, c, otherKey).Record.LeaseUntil.Sub(givenUp), 2*scenarioTTLMs*time.Millisecond, "time until the key was free")
	require.Equal(t, otherKey, d.next().Key, "key of the release's outcome")
	awaitRenewal(cluster)
	require.Equal(t, session, read(t, c, scenarioKey).Record.Session, "session")
	d.do(driverRequest{Op: "acquire", Key: otherKey}, "acquired") // and no work has stopped
}

// The holder is paused until its session has expired. The test has extended scenarioKey by an hour, so that lease must
// resume at epoch 1, in a new session. otherKey has expired, and must be acquired again.
func scenarioExpiredSession(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	session := d.runAttached(cluster, scenarioKey, otherKey)
	extend(t, c)
	require.NoError(t, d.process.Signal(syscall.SIGSTOP))
	awaitFree(cluster, otherKey)
	require.NoError(t, d.process.Signal(syscall.SIGCONT))
	require.ElementsMatch(t, []driverEvent{
		{Event: "stopped", Key: scenarioKey},
		{Event: "stopped", Key: otherKey},
		{Event: "started", Key: scenarioKey, Epoch: 1},
		{Event: "started", Key: otherKey, Epoch: 2},
	}, []driverEvent{d.next(), d.next(), d.next(), d.next()})
	awaitAttached(cluster, session, scenarioKey, otherKey)
}

// A new policy forbids otherKey, so the cluster takes that key out of the session, and lets it expire. scenarioKey must
// stay in the session, without a fence.
func scenarioRevokedKey(t *testing.T, l language) {
	dir := newAuthority(t)
	policy := filepath.Join(dir, "policy.yaml")
	permit := func(keys string) {
		const rules = "rules: [{identities: [worker], permissions: [read], keys: ['*']}, {identities: [worker], permissions: [hold], keys: [%q]}]"
		require.NoError(t, atomicfile.Write(policy, fmt.Appendf(nil, rules, keys), 0o600))
	}
	permit("*")
	cluster, files := secureCluster(t, dir, "--policy", policy)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs, env: tlsEnv(files)}, cluster)
	d.do(driverRequest{Op: "acquire", Key: otherKey}, "acquired")
	d.runAttached(cluster, scenarioKey)
	session := awaitAttached(cluster, noFormerSession, scenarioKey, otherKey)
	permit("jobs/*")
	awaitFree(cluster, otherKey)
	require.Equal(t, session, awaitAttached(cluster, noFormerSession, scenarioKey), "session")
	d.do(driverRequest{Op: "job", Key: "jobs/probe"}, "finished") // and no work has stopped
}
