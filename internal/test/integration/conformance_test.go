package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// TestConformance runs the lease.Store and lease.Watcher suites against real nodes. With three nodes, the client calls
// a follower, which also exercises the leader.
func TestConformance(t *testing.T) {
	t.Parallel()
	subject := func(store *client.Client) conformance.Subject {
		return conformance.Subject{Store: store, Watcher: store, Retries: true}
	}
	t.Run("one node", func(t *testing.T) {
		testsize.Full(t, "repeats both suites without replication")
		runConformance(t, 1, func(c *cluster) conformance.Subject { return subject(c.dial()) })
	})
	t.Run("three nodes through a follower", func(t *testing.T) {
		runConformance(t, 3, func(c *cluster) conformance.Subject { return subject(c.dialFollower()) })
	})
}

// runConformance runs each suite on a new cluster, through the store and the watcher that connect returns. The suites
// move the paused cluster clock with Advance, and use Compact to push old watch events out of the nodes' small event
// logs.
func runConformance(t *testing.T, nodes int, connect func(*cluster) conformance.Subject) {
	for name, run := range map[string]func(context.Context, conformance.Subject) []conformance.Failure{
		"as a store":   conformance.Run,
		"as a watcher": conformance.RunWatch,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, nodes)
				c.pauseClock()
				c.configure = func(_ *node.Config, deps *node.Deps) { deps.EventLog = eventlog.Limits{Events: retainedEvents} }
				c.startAll()
				subject := connect(c)
				subject.Advance = c.advance
				subject.Compact = c.compactor(subject.Store)
				for _, failure := range run(c.within(5*time.Minute), subject) {
					t.Errorf("%s: %v", failure.Check, failure.Err)
				}
			})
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
