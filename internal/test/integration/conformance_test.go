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
	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// TestConformance runs the lease.Store and lease.Watcher suites against real nodes.
func TestConformance(t *testing.T) {
	for _, c := range []struct {
		name  string
		nodes int
		dial  func(*cluster) *client.Client
	}{
		{"one node", 1, func(c *cluster) *client.Client { return c.dial() }},
		{"three nodes", 3, func(c *cluster) *client.Client { return c.dial() }},
		{"three nodes through a follower", 3, func(c *cluster) *client.Client { return c.dialFollower() }},
	} {
		t.Run(c.name, func(t *testing.T) {
			if testing.Short() && c.name != "three nodes through a follower" {
				t.Skip("the follower case also exercises the leader")
			}
			t.Parallel()
			cluster := newCluster(t, c.nodes)
			cluster.pauseClock()
			cluster.configure = func(_ *node.Config, deps *node.Deps) { deps.EventLog = eventlog.Limits{Events: retainedEvents} }
			cluster.startAll()
			store := c.dial(cluster)
			subject := conformance.Subject{
				Store:   store,
				Retries: true,
				Watcher: store,
				Advance: cluster.advance,
				Compact: cluster.compactor(store),
			}
			for name, run := range map[string]func(context.Context, conformance.Subject) []conformance.Failure{
				"as a store":   conformance.Run,
				"as a watcher": conformance.RunWatch,
			} {
				t.Run(name, func(t *testing.T) {
					if testing.Short() && name == "as a watcher" {
						t.Skip("mostly covered by the other watch tests")
					}
					for _, failure := range run(cluster.within(5*time.Minute), subject) {
						t.Errorf("%s: %v", failure.Check, failure.Err)
					}
				})
			}
		})
	}
}

// retainedEvents is the size of the event log, which no single check fills.
const retainedEvents = 500

// compactor returns a function that makes every node discard the watch events so far, by overflowing its event log.
func (c *cluster) compactor(store lease.Store) func(context.Context) error {
	nodes := make([]*client.Client, len(c.Peers))
	for i := range nodes {
		nodes[i] = c.dialOnly(i)
	}
	return func(ctx context.Context) error {
		const keys = 50
		const grantsPerKey = retainedEvents/keys/2 + 1 // each makes two events
		var fillers sync.WaitGroup
		errs := make([]error, keys)
		for i := range errs {
			fillers.Go(func() { errs[i] = fill(ctx, store, fmt.Sprintf("filler/%d", i), grantsPerKey) })
		}
		fillers.Wait()
		for _, node := range nodes { // a new watch waits for its node to catch up
			for _, err := range node.Watch(ctx, lease.WatchRequest{}) {
				errs = append(errs, err)
				break
			}
		}
		return errors.Join(errs...)
	}
}

// fill acquires and releases key the given number of times.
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
