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

// occupy acquires key for another owner, and returns a function that releases it.
func occupy(t *testing.T, c *client.Client, key string) (release func()) {
	t.Helper()
	granted, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: key, Owner: "other", TTL: time.Hour})
	require.NoError(t, err)
	return func() {
		_, err := c.Release(t.Context(), lease.ReleaseRequest{Key: key, Owner: "other", Epoch: granted.Record.Epoch})
		if lease.CodeOf(err) != lease.CodeLost { // a retry, after a waiter got the key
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
		{"lost grant", loseGrant},
		{"lost grant after a wait", func(d *driver, r *relay) {
			c := r.cluster.Dial()
			release := occupy(d.t, c, scenarioKey)
			d.send(driverRequest{Op: "run", Key: scenarioKey})
			r.await(requests, scenarioKey)
			r.lose(responses, scenarioKey)
			release()
			r.cluster.Eventually("the waiter is granted the key", func(context.Context) bool { return remaining(d.t, c, scenarioKey) > 0 })
		}},
		{"lost release", func(d *driver, r *relay) {
			d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
			r.lose(requests, scenarioKey)
			d.send(driverRequest{Op: "release", Key: scenarioKey})
			r.await(requests, scenarioKey)
		}},
	}
}

// loseGrant requests a minimum duration, which must not apply because no work starts.
func loseGrant(d *driver, r *relay) {
	r.lose(responses, scenarioKey)
	d.send(driverRequest{Op: "acquire", Key: scenarioKey, AtLeastMs: scenarioLongTTLMs})
	c := r.cluster.Dial()
	r.cluster.Eventually("the key is granted", func(context.Context) bool { return remaining(d.t, c, scenarioKey) > 0 })
}

// scenarioGiveUp cancels all calls or shuts down, depending on op, while one call is working, one is
// queued and one is stalled.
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
				d.await("stopped")
				release()
				r.heal()
				if op == "shutdown" {
					d.await("shutdown")
					require.NoError(t, d.process.Kill()) // nothing may be left to the background
				}
				for _, key := range []string{scenarioKey, "working", "queued"} {
					awaitFree(cluster, key)
				}
			})
		}
	}
}

func scenarioTimeout(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	loseGrant(d, r)
	require.Equal(t, "OUTCOME_UNKNOWN", d.expect("error").Reason, "reason")
	r.heal()
	awaitFree(cluster, scenarioKey)
}

// The holder cannot know when the work under a plain acquire stops, so the key waits for the shutdown.
func scenarioEvictionAndShutdown(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	evict(t, c)
	cluster.Eventually("a warning reports the eviction", func(context.Context) bool { return strings.Contains(d.log(), "evicted") })
	require.True(t, remaining(t, c, scenarioKey) > 0, "taken before the shutdown")
	d.do(driverRequest{Op: "shutdown"}, "shutdown")
	require.Zero(t, remaining(t, c, scenarioKey), "remaining time")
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
