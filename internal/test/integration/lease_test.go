package integration_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Epochs continue across release, forget, snapshot transfer and a restart of all nodes.
func TestEpochSurvivesSnapshotsAndRestarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.configure = func(_ *node.Config, deps *node.Deps) {
			// Take snapshots often, and keep little of the log after them.
			deps.Tuning.SnapshotBytes = 16 << 10
			deps.Tuning.TrailingBytes = 3 << 10
			deps.Tuning.LogRatio = 0
		}
		c.startAll()
		lagging := (c.leader() + 1) % 3
		client := c.dial()
		const key = "for/ever"
		// cycle acquires, forgets and releases the key once for each epoch in the range. A forget declares that the
		// key's data was erased, and records its epoch in ForgottenAtEpoch.
		cycle := func(from, to uint64) {
			t.Helper()
			for epoch := from; epoch <= to; epoch++ {
				ctx := c.within(time.Minute)
				result, err := client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Hour})
				if err != nil || result.Record.Epoch != epoch {
					t.Fatalf("Acquire(): want epoch %d, got %d, %v", epoch, result.Record.Epoch, err)
				}
				if _, err := client.Forget(ctx, lease.ForgetRequest{Key: key, Owner: "o", Epoch: epoch}); err != nil {
					t.Fatal(err)
				}
				if _, err := client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: epoch}); err != nil {
					t.Fatal(err)
				}
			}
		}
		cycle(1, 2)
		c.Stop(lagging)
		cycle(3, 41) // more than the log retains
		c.Start(lagging)
		c.eventually("the restarted node catches up", func(ctx context.Context) bool {
			result, err := c.dial(lagging).Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale})
			return err == nil && result.Record.Epoch == 41 && result.Record.ForgottenAtEpoch == 41
		})
		cycle(42, 42)
		for i := range c.Peers {
			c.Stop(i)
		}
		c.startAll()
		cycle(43, 43)
	})
}

// Without a quorum, a mutation is unavailable or has an unknown outcome. Acknowledged grants survive.
func TestAcquireRequiresQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		client := c.dial()
		if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		c.catchUp() // for the stale read, whichever node remains
		leader := c.leader()
		for i := range c.Peers {
			if i != leader {
				c.Stop(i)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "other", Owner: "o", TTL: time.Hour})
		if !errors.Is(err, lease.ErrOutcomeUnknown) && !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Acquire() without a quorum = %v, want unavailable or outcome unknown", err)
		}
		if _, err := client.Get(ctx, lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Get() without a quorum = %v, want unavailable", err)
		}
		stale, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k", Consistency: lease.Stale})
		if err != nil || stale.Record.Owner != "o" {
			t.Errorf("stale Get() without a quorum = %v, %v, want the record", stale, err)
		}
		if status, err := client.Status(c.within(time.Minute)); err != nil || len(status.Members) != 3 {
			t.Errorf("Status() without a quorum = %+v, %v, want 3 members", status, err)
		}
		for i := range c.Peers {
			if i != leader {
				c.Start(i)
			}
		}
		c.leader()
		if result, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"}); err != nil || result.Record.Epoch != 1 {
			t.Errorf("Get() after recovery = %v, %v, want epoch 1", result, err)
		}
	})
}
