//go:build unix

package clients_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios check that a client leaves no key taken when it gives up a call. Each runs for every language:
//
//	d, a driver   a program that uses the client library; d.send gives it a request, and d.do also expects an event
//	r, a relay    a TCP proxy between the driver and the node
//	r.lose        makes the relay drop the requests or the responses that contain a key, until r.heal
//	r.await       waits until such a message has reached the relay
//
// scenarioLongTTLMs outlasts a scenario, so a key with that TTL becomes free only if the client releases it.

// occupy acquires key for another owner, and returns a function that releases it.
func occupy(t *testing.T, c *client.Client, key string) (release func()) {
	t.Helper()
	granted, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: key, Owner: "other", TTL: time.Hour})
	require.NoError(t, err)
	return func() {
		_, err := c.Release(t.Context(), lease.ReleaseRequest{Key: key, Owner: "other", Epoch: granted.Record.Epoch})
		// If the client retries the release, a waiter may already have the key, and the retry fails with LEASE_LOST.
		if lease.CodeOf(err) != lease.CodeLost {
			require.NoError(t, err)
		}
	}
}

func awaitFree(cluster *clustertest.Cluster, key string) {
	cluster.T.Helper()
	c := cluster.Dial()
	cluster.Eventually(key+" is free", func(context.Context) bool { return remaining(cluster.T, c, key) == 0 })
}

// A stalledCall is a call for scenarioKey that cannot complete until the relay heals.
type stalledCall struct {
	name  string
	begin func(*driver, *relay)
}

// stalledCalls returns the ways to leave a driver with an open call while its key is taken, by
// making the relay lose a grant or a release.
func stalledCalls() []stalledCall {
	return []stalledCall{
		{name: "lost grant", begin: loseGrant},
		{name: "lost grant after a wait", begin: loseGrantAfterWait},
		{name: "lost release", begin: loseRelease},
	}
}

// loseGrant lets the cluster grant the key, but drops the response. The acquire asks to keep the key for a long minimum
// time (AtLeastMs). The client must free the key sooner all the same, because its work never starts.
func loseGrant(d *driver, r *relay) {
	r.lose(responses, scenarioKey)
	d.send(driverRequest{Op: "acquire", Key: scenarioKey, AtLeastMs: scenarioLongTTLMs})
	c := r.cluster.Dial()
	r.cluster.Eventually("the key is granted", func(context.Context) bool { return remaining(d.t, c, scenarioKey) > 0 })
}

// loseGrantAfterWait lets the driver wait for a held key, and drops the response that hands the key over.
func loseGrantAfterWait(d *driver, r *relay) {
	c := r.cluster.Dial()
	release := occupy(d.t, c, scenarioKey)
	d.send(driverRequest{Op: "run", Key: scenarioKey})
	r.await(requests, scenarioKey)
	r.lose(responses, scenarioKey)
	release()
	r.cluster.Eventually("the waiter is granted the key", func(context.Context) bool {
		return remaining(d.t, c, scenarioKey) > 0
	})
}

// loseRelease lets the driver acquire the key, and drops its release.
func loseRelease(d *driver, r *relay) {
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	r.lose(requests, scenarioKey)
	d.send(driverRequest{Op: "release", Key: scenarioKey})
	r.await(requests, scenarioKey)
}

// scenarioGiveUp opens three calls: one is working under its lease, one is queued for a held key, and one is stalled.
// It then gives them all up with op, which is "cancel" or "shutdown". All three keys must become free.
func scenarioGiveUp(op string) func(*testing.T, language) {
	return func(t *testing.T, l language) {
		for _, stalled := range stalledCalls() {
			t.Run(stalled.name, func(t *testing.T) {
				cluster := scenarioCluster(t, 1)
				d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
				d.do(driverRequest{Op: "run", Key: "working"}, "started")
				release := occupy(t, cluster.Dial(), "queued")
				d.send(driverRequest{Op: "run", Key: "queued"})
				r.await(requests, "queued")
				stalled.begin(d, r)

				d.send(driverRequest{Op: op})
				d.await("stopped") // the work has ended
				release()
				r.heal()
				if op == "shutdown" {
					d.await("shutdown")
					// The shutdown must have done all the releasing, and left none to the background.
					require.NoError(t, d.process.Kill())
				}
				for _, key := range []string{scenarioKey, "working", "queued"} {
					awaitFree(cluster, key)
				}
			})
		}
	}
}

// scenarioTimeout lets an acquire time out although it was granted. The client must free the key once it can.
func scenarioTimeout(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	loseGrant(d, r)
	require.Equal(t, "OUTCOME_UNKNOWN", d.expect("error").Reason, "reason")
	r.heal()
	awaitFree(cluster, scenarioKey)
}

// scenarioEvictionAndShutdown evicts a lease from a plain acquire. The holder cannot know when the work under such a
// lease has stopped, so it must release the key only at its shutdown, and keep it for one margin even then.
func scenarioEvictionAndShutdown(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	evict(t, c)
	cluster.Eventually("a warning reports the eviction", func(context.Context) bool {
		return strings.Contains(d.log(), "evicted")
	})
	require.True(t, remaining(t, c, scenarioKey) > 0, "taken before the shutdown")
	d.do(driverRequest{Op: "shutdown"}, "shutdown")
	requireKeptForMargin(t, c, scenarioKey, scenarioTTLMs)
}

// extend renews the lease of scenarioKey, so that it does not expire.
func extend(t *testing.T, c *client.Client) lease.Record {
	t.Helper()
	r := read(t, c, scenarioKey).Record
	_, err := c.Renew(t.Context(), lease.RenewRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: time.Hour})
	require.NoError(t, err)
	return r
}

// evict extends and evicts the lease of scenarioKey.
func evict(t *testing.T, c *client.Client) {
	t.Helper()
	r := extend(t, c)
	_, err := c.Evict(t.Context(), lease.EvictRequest{Key: r.Key, Epoch: r.Epoch, Mode: lease.EvictAtEnd})
	require.NoError(t, err)
}
