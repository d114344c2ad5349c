package integration_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// queueUp has these owners wait for k, one after the other.
func (c *cluster) queueUp(ctx context.Context, client *client.Client, owners ...string) {
	c.t.Helper()
	for _, owner := range owners {
		inLine := make(chan struct{})
		joined := sync.OnceFunc(func() { close(inLine) })
		go func() {
			onTry := lease.WaitObserver(func(lease.HeldError) { joined() })
			_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: owner, TTL: 20 * time.Second, RequestID: "secret-of-" + owner, Wait: 5 * time.Minute, OnAttempt: onTry})
			if err != nil && ctx.Err() == nil {
				c.t.Errorf("%s: %v", owner, err)
			}
		}()
		<-inLine
	}
}

// waiters returns who waits for k, as client is told, when those owners do, in this order.
func (c *cluster) waiters(client *client.Client, owners ...string) lease.WaitersPage {
	c.t.Helper()
	var page lease.WaitersPage
	c.eventually("these wait, in order", func(ctx context.Context) bool {
		var err error
		page, err = client.Waiters(ctx, lease.WaitersRequest{Key: "k"})
		if err != nil && !errors.Is(err, lease.ErrUnavailable) {
			c.t.Error(err)
		}
		var found []string
		for i, w := range page.Waiters {
			found = append(found, w.Owner)
			if w.Position != i+1 || w.Waited < 0 {
				c.t.Errorf("%+v at %d", w, i+1)
			}
		}
		return err == nil && slices.Equal(found, owners) && page.Total == len(owners)
	})
	return page
}

// apart is how much longer than the next each waits.
const apart = 2 * time.Second

// Who waits is told by every node, in order, and after a change of leaders again.
func TestWaitersAreListedInOrder(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	ctx, stop := context.WithCancel(c.within(5 * time.Minute))
	defer stop()
	client := c.dial()
	first, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	c.waiters(client) // nobody
	// The next leader puts them in order by how long they say that they have waited, less
	// what their polls were under way.
	for i, owner := range []string{"a", "b", "c"} {
		c.queueUp(ctx, client, owner)
		c.eventually(owner+" has waited for much longer than a poll takes", func(ctx context.Context) bool {
			page, err := client.Waiters(ctx, lease.WaitersRequest{Key: "k"})
			return err == nil && len(page.Waiters) == i+1 && page.Waiters[i].Waited > apart
		})
	}
	var before lease.WaitersPage
	for i := range c.Peers {
		before = c.waiters(c.only(i), "a", "b", "c")
	}
	page, err := c.follow().Waiters(ctx, lease.WaitersRequest{Key: "k", Skip: 1, PageSize: 1})
	if err != nil || page.Total != 3 || len(page.Waiters) != 1 || page.Waiters[0].Owner != "b" || page.Waiters[0].Position != 2 {
		t.Errorf("the second alone: %+v, %v", page, err)
	}
	if page, err := client.Waiters(ctx, lease.WaitersRequest{Key: "k", Skip: 10_000}); err != nil || page.Total != 3 || len(page.Waiters) != 0 {
		t.Errorf("beyond the end: %+v, %v", page, err)
	}
	leader := c.leader()
	c.Stop(leader)
	c.Start(leader)
	for i := range c.Peers {
		after := c.waiters(c.only(i), "a", "b", "c")
		for at, w := range after.Waiters {
			if w.Waited < before.Waiters[at].Waited {
				t.Errorf("%s had waited %v, and after the change %v", w.Owner, before.Waiters[at].Waited, w.Waited)
			}
		}
	}
	if _, err := client.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: first.Record.Epoch}); err != nil {
		t.Fatal(err)
	}
	c.waiters(c.follow(), "b", "c")
	stop()
	c.waiters(client)
}

// The names of attempts, with which anybody could take the grants, are in no answer.
func TestWaitersAreListedWithoutRequestIDs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	client := c.dial()
	if _, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Minute}); err != nil {
		t.Fatal(err)
	}
	c.queueUp(ctx, client, "a")
	for i := range c.Peers {
		service := leasepb.NewLeaseServiceClient(c.raw(i))
		response, err := service.Waiters(ctx, &leasepb.WaitersRequest{Key: []byte("k")})
		if err != nil || len(response.GetWaiters()) != 1 || response.GetLeader().GetId() == "" {
			t.Fatalf("%s: %v, %v", c.Peers[i].ID, response, err)
		}
		encoded, err := proto.Marshal(response)
		if err != nil || bytes.Contains(encoded, []byte("secret")) {
			t.Errorf("%s tells the request id: %q, %v", c.Peers[i].ID, encoded, err)
		}
		for field, bad := range map[string]*leasepb.WaitersRequest{
			"key":       {},
			"skip":      {Key: []byte("k"), Skip: -1},
			"page_size": {Key: []byte("k"), PageSize: 1001},
		} {
			_, err := service.Waiters(ctx, bad)
			if why, which, _ := reason(err); why != string(lease.CodeInvalid) || which != field {
				t.Errorf("%s of %s: %v", field, c.Peers[i].ID, err)
			}
		}
	}
	stop()
	c.waiters(client)
}
