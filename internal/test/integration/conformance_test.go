package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/node"
)

// The suites that any lease.Store and lease.Watcher have to pass, against real nodes: one, three, and
// three of which a follower is asked.
func TestConformance(t *testing.T) {
	for _, c := range []struct {
		name  string
		nodes int
		ask   func(*cluster) *client.Client
	}{
		{"one node", 1, func(c *cluster) *client.Client { return c.dial() }},
		{"three nodes", 3, func(c *cluster) *client.Client { return c.dial() }},
		{"three nodes through a follower", 3, func(c *cluster) *client.Client { return c.follow() }},
	} {
		t.Run(c.name, func(t *testing.T) {
			if testing.Short() && c.name != "three nodes through a follower" {
				t.Skip("through a follower, all of it is asked of a leader, too")
			}
			t.Parallel()
			cluster := newCluster(t, c.nodes)
			cluster.stopClock()
			cluster.change = func(_ *node.Config, deps *node.Deps) { deps.EventLog = eventlog.Limits{Events: keptEvents} }
			cluster.startAll()
			store := c.ask(cluster)
			subject := leasetest.Subject{BaseEpoch: retireOne(cluster, store), Store: store, Retries: true, Watcher: store, Advance: cluster.advance, Compact: cluster.compacter(store)}
			for name, run := range map[string]func(context.Context, leasetest.Subject) []leasetest.Failure{"as a store": leasetest.Run, "as a watcher": leasetest.RunWatch} {
				t.Run(name, func(t *testing.T) {
					if testing.Short() && name == "as a watcher" {
						t.Skip("the other tests of watches have most of it")
					}
					for _, failure := range run(cluster.within(5*time.Minute), subject) {
						t.Errorf("%s: %v", failure.Check, failure.Err)
					}
				})
			}
		})
	}
}

// retireOne has a key retired, so that the epochs of new keys continue after that which it returns.
func retireOne(c *cluster, store *client.Client) uint64 {
	c.t.Helper()
	const grants = 3
	if err := fill(c.within(time.Minute), store, "retired", grants); err != nil {
		c.t.Fatal(err)
	}
	outcomes, err := store.Retire(c.within(time.Minute), lease.RetireRequest{Keys: []string{"retired"}, Mode: lease.RetireFree})
	if err != nil || outcomes[0].Err != nil {
		c.t.Fatal(err, outcomes)
	}
	return grants
}

// keptEvents is how many events the nodes of these tests keep: more than any check makes.
const keptEvents = 500

// compacter has the nodes give up the events that they keep, for others, all of which
// every node has when it returns.
func (c *cluster) compacter(store lease.Store) func(context.Context) error {
	nodes := make([]*client.Client, len(c.Peers))
	for i := range nodes {
		nodes[i] = c.only(i)
	}
	return func(ctx context.Context) error {
		var fillers sync.WaitGroup
		failed := make([]error, 50)
		for i := range failed {
			fillers.Go(func() { failed[i] = fill(ctx, store, fmt.Sprintf("filler/%d", i), keptEvents/len(failed)/2+1) })
		}
		fillers.Wait()
		for _, node := range nodes { // a watch begins where the leader is
			for _, err := range node.Watch(ctx, lease.WatchRequest{}) {
				failed = append(failed, err)
				break
			}
		}
		return errors.Join(failed...)
	}
}

// fill has that many grants of key, and their releases, happen.
func fill(ctx context.Context, store lease.Store, key string, grants int) error {
	for range grants {
		a, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "filler", TTL: lease.MaxTTL})
		if err != nil {
			return err
		}
		if _, err := store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "filler", Epoch: a.Record.Epoch}); err != nil {
			return err
		}
	}
	return nil
}

// follow returns a client that only knows a follower.
func (c *cluster) follow() *client.Client {
	c.t.Helper()
	return c.only((c.leader() + 1) % len(c.Peers))
}

// only returns a client that only knows node i, and does not follow its advice.
func (c *cluster) only(i int) *client.Client {
	c.t.Helper()
	client, err := nodetest.Dial([]string{c.APIs[i]}, client.WithFixedEndpoints())
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}
