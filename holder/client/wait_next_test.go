package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// A poll that ends early though it is the newest has been replaced by one that the store
// took for newer: the next is sent soon, so that the place is not without one for long.
func TestAPollThatWasReplacedIsFollowedSoon(t *testing.T) {
	node, store := liveNode(t)
	third, polls := make(chan struct{}), pollOrder{node: node}
	node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
		switch polls.of(n) {
		case 1:
			return nil, wire.StatusOf(&lease.HeldError{Record: lease.Record{Key: "k", Owner: "first", Epoch: 1}, QueuePosition: 1}, wire.Leader{}).Err()
		case 2:
			close(third)
		}
		return serve()
	}
	waitOnAfter(t, dial(t, node), store, third)
}

// pollOrder tells the first poll of a wait, which is a short one, from the others: they have
// connections of their own, and need not arrive in the order in which they were sent.
type pollOrder struct {
	node  *backend
	later int
}

// of returns 0 if call n is a first poll, and else how many of the others have
// come, this one included. All calls of the node have to be acquires.
func (o *pollOrder) of(n int) (later int) {
	o.node.set(func() {
		if o.node.waits[n-1] > 1000 {
			o.later++
			later = o.later
		}
	})
	return later
}

// waitOnAfter has client wait for "k", which is free once soon is closed; that has to be
// sooner than the next poll would be sent by itself, which is after 7.5 s.
func waitOnAfter(t *testing.T, client *client.Client, store lease.Store, soon chan struct{}) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		_, err := client.Acquire(within(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: 10 * time.Minute, Wait: long})
		done <- err
	}()
	select {
	case <-soon:
	case <-time.After(7 * time.Second):
		t.Error("the next poll is not sent")
	}
	releaseFirst(t, store)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// When an older poll hears that the attempt was granted, unheard, and has ended, the wait
// goes on under a new request id soon, though a newer poll under the old one is out.
func TestAWaitGoesOnUnderANewRequestIDSoon(t *testing.T) {
	node, store := liveNode(t)
	second, third, polls := make(chan struct{}), make(chan struct{}), pollOrder{node: node}
	var lost atomic.Bool
	node.fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
		switch polls.of(n) {
		case 0:
			if lost.Swap(true) { // the first poll under the new id
				break
			}
			<-second
			return nil, wire.StatusOf(&lease.LostError{Record: lease.Record{Key: "k", Owner: "first", Epoch: 1}}, wire.Leader{}).Err()
		case 1:
			close(second)
			<-ctx.Done()
			return nil, ctx.Err()
		case 2:
			close(third)
		}
		return serve()
	}
	waitOnAfter(t, dial(t, node), store, third)
	node.set(func() {
		if ids := node.ids; len(ids) < 3 || ids[0] != ids[1] || ids[2] == ids[0] {
			t.Errorf("request ids %q", ids)
		}
	})
}

// After a poll has failed the caller learns soon who has the key, and not only when a long poll
// ends: until then it would take the cluster for unavailable.
func TestAWaitLearnsWhoHoldsSoonAfterAFailure(t *testing.T) {
	for name, fails := range map[string]struct {
		poll  int
		after time.Duration
	}{
		"the first endpoint is down": {1, 0},
		"the leader is lost":         {2, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				nodes, c := startInBubble(t, 1, liveStore(t))
				nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
					if n == fails.poll {
						time.Sleep(fails.after)
						return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
					}
					return serve()
				}
				var failed, learned time.Time
				onAttempt := func(err error) {
					if lease.CodeOf(err) != lease.CodeHeld {
						failed = time.Now()
					} else if !failed.IsZero() && learned.IsZero() {
						learned = time.Now()
					}
				}
				_, err := c.Acquire(within(t, time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 20 * time.Second, OnAttempt: onAttempt})
				wantCode(t, "the wait", err, lease.CodeHeld)
				if after := learned.Sub(failed); learned.IsZero() || after > time.Second {
					t.Errorf("it has learned who holds %v after the failure", after)
				}
			})
		})
	}
}

// The response with a grant is delayed until another poll has reported that the lease is lost.
func TestWaitIgnoresGrantForAbandonedRequestID(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := liveStore(t)
		releaseFirst(t, store)
		nodes, c := startInBubble(t, 1, store)
		nodes[0].fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
			switch n {
			case 1:
				defer time.Sleep(100 * time.Millisecond)
			case 2:
				if _, err := store.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 2}); err != nil {
					t.Error(err)
				}
			default:
				time.Sleep(200 * time.Millisecond)
			}
			return serve()
		}
		granted, err := c.Acquire(within(t, time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 20 * time.Second})
		if err != nil || granted.Record.Epoch != 3 {
			t.Errorf("got epoch %d, %v, want epoch 3", granted.Record.Epoch, err)
		}
	})
}
