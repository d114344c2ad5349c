package integration_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// enqueue adds the owners to the wait queue of k, in order.
func (c *cluster) enqueue(ctx context.Context, client *client.Client, owners ...string) {
	c.t.Helper()
	for _, owner := range owners {
		queued := make(chan struct{})
		markQueued := sync.OnceFunc(func() { close(queued) })
		go func() {
			onAttempt := protocol.WaitObserver(func(lease.HeldError) { markQueued() })
			_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: owner, TTL: 20 * time.Second, RequestID: "secret-of-" + owner, Wait: 5 * time.Minute, OnAttempt: onAttempt})
			if err != nil && ctx.Err() == nil {
				c.t.Errorf("waiting Acquire() by %s = %v, want nil", owner, err)
			}
		}()
		<-queued
	}
}

// waiters polls until the wait queue of k has exactly these owners in order, and returns it.
func (c *cluster) waiters(client *client.Client, owners ...string) lease.WaitersPage {
	c.t.Helper()
	var page lease.WaitersPage
	c.eventually("the queue has the expected order", func(ctx context.Context) bool {
		var err error
		page, err = client.Waiters(ctx, lease.WaitersRequest{Key: "k"})
		if err != nil && !errors.Is(err, lease.ErrUnavailable) {
			c.t.Error(err)
		}
		var found []string
		for i, w := range page.Waiters {
			found = append(found, w.Owner)
			if w.Position != i+1 || w.Waited < 0 {
				c.t.Errorf("waiter = %+v, want position %d and a non-negative wait", w, i+1)
			}
		}
		return err == nil && slices.Equal(found, owners) && page.Total == len(owners)
	})
	return page
}

// waiterSpacing is the time between two waiters joining the queue.
const waiterSpacing = 2 * time.Second

// Every node reports the same order, before and after a leader change.
func TestWaitersAreListedInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		ctx, stop := context.WithCancel(c.within(5 * time.Minute))
		defer stop()
		client := c.dial()
		first, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Minute})
		require.NoError(t, err)
		c.waiters(client) // empty
		// A new leader orders waiters by their reported wait, which is inexact by the latency of a poll.
		for i, owner := range []string{"a", "b", "c"} {
			c.enqueue(ctx, client, owner)
			c.eventually(owner+" has waited for much longer than a poll takes", func(ctx context.Context) bool {
				page, err := client.Waiters(ctx, lease.WaitersRequest{Key: "k"})
				return err == nil && len(page.Waiters) == i+1 && page.Waiters[i].Waited > waiterSpacing
			})
		}
		var before lease.WaitersPage
		for i := range c.Peers {
			before = c.waiters(c.dialOnly(i), "a", "b", "c")
		}
		page, err := c.dialFollower().Waiters(ctx, lease.WaitersRequest{Key: "k", Skip: 1, PageSize: 1})
		if err != nil || page.Total != 3 || len(page.Waiters) != 1 || page.Waiters[0].Owner != "b" || page.Waiters[0].Position != 2 {
			t.Errorf("Waiters(Skip: 1, PageSize: 1) = %+v, %v, want b at position 2 of 3", page, err)
		}
		if page, err := client.Waiters(ctx, lease.WaitersRequest{Key: "k", Skip: 10_000}); err != nil || page.Total != 3 || len(page.Waiters) != 0 {
			t.Errorf("Waiters() past the end = %+v, %v, want an empty page", page, err)
		}
		leader := c.leader()
		c.Stop(leader)
		c.Start(leader)
		for i := range c.Peers {
			after := c.waiters(c.dialOnly(i), "a", "b", "c")
			for at, w := range after.Waiters {
				if w.Waited < before.Waiters[at].Waited {
					t.Errorf("wait of %s = %v before the leader change and %v after, want no decrease", w.Owner, before.Waiters[at].Waited, w.Waited)
				}
			}
		}
		_, err = client.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: first.Record.Epoch})
		require.NoError(t, err)
		// A grant skips a waiter that is between two polls, so the next owner need not be the first.
		var next lease.Result
		c.eventually("a waiter has the key", func(ctx context.Context) bool {
			next, err = client.Get(ctx, lease.GetRequest{Key: "k"})
			return err == nil && next.Record.Epoch > first.Record.Epoch
		})
		isGranted := func(owner string) bool { return owner == next.Record.Owner }
		c.waiters(c.dialFollower(), slices.DeleteFunc([]string{"a", "b", "c"}, isGranted)...)
		stop()
		c.waiters(client)
	})
}

// Anyone who knows a request ID could claim its grant.
func TestWaitersAreListedWithoutRequestIDs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		ctx, stop := context.WithCancel(c.within(time.Minute))
		defer stop()
		client := c.dial()
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Minute})
		require.NoError(t, err)
		c.enqueue(ctx, client, "a")
		for i := range c.Peers {
			service := leasepb.NewLeaseServiceClient(c.raw(i))
			// A plain connection does not retry during an election, and a new leader's queue is empty until the next
			// poll.
			var response *leasepb.WaitersResponse
			c.eventually(c.Peers[i].ID+" reports one waiter and the leader", func(ctx context.Context) bool {
				response, err = service.Waiters(ctx, &leasepb.WaitersRequest{Key: "k"})
				return err == nil && len(response.GetWaiters()) == 1 && response.GetLeader().GetId() != ""
			})
			encoded, err := proto.Marshal(response)
			if err != nil || bytes.Contains(encoded, []byte("secret")) {
				t.Errorf("%s leaks the request ID: %q, %v", c.Peers[i].ID, encoded, err)
			}
			for field, bad := range map[string]*leasepb.WaitersRequest{
				"key":       {},
				"skip":      {Key: "k", Skip: -1},
				"page_size": {Key: "k", PageSize: 1001},
			} {
				_, err := service.Waiters(ctx, bad)
				if code, gotField, _ := reason(err); code != string(lease.CodeInvalid) || gotField != field {
					t.Errorf("Waiters() with an invalid %s on %s = %v, want CodeInvalid for that field", field, c.Peers[i].ID, err)
				}
			}
		}
		stop()
		c.waiters(client)
	})
}
