package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// A wait begins with a short poll of 250 ms, and sends a long one 10 ms later. These tests disturb individual
// polls. The nodes are the fakes of backend_test.go, and nodes[0] is the leader. A node's fault function
// intercepts each call: it gets the call's number, from 1, and serve, which applies the call. In a liveStore,
// the key "k" is held until releaseFirst is called, and all others are free.

// If the newest poll returns early, a reordered poll has superseded it. The client must poll again
// soon to keep its queue position.
func TestWaitReplacesSupersededPollPromptly(t *testing.T) {
	node, store := liveNode(t)
	thirdPollArrived := make(chan struct{})
	polls := pollOrder{node: node}
	node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
		switch polls.rank(n) {
		case 1:
			return failCall(&lease.HeldError{
				Record:        lease.Record{Key: "k", Owner: "first", Epoch: 1},
				QueuePosition: 1,
			})
		case 2:
			close(thirdPollArrived)
		}
		return serve()
	}
	wantEarlyPoll(t, dial(t, node), store, thirdPollArrived)
}

// pollOrder distinguishes the short first poll of a wait from later ones. They use separate
// connections, so they may arrive out of order.
type pollOrder struct {
	node  *backend
	later int
}

// rank returns 0 if call n is a first poll, and otherwise its rank among the later polls, from 1. All
// calls to the node must be acquires.
func (o *pollOrder) rank(n int) (later int) {
	const maxFirstPollMillis = 1000
	o.node.set(func() {
		if o.node.waits[n-1] > maxFirstPollMillis {
			o.later++
			later = o.later
		}
	})
	return later
}

// wantEarlyPoll waits for "k", and releases it once soon is closed. That must happen before the
// next regular poll, which is due after 7.5 s.
func wantEarlyPoll(t *testing.T, client *client.Client, store lease.Store, soon chan struct{}) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: 10 * time.Minute, Wait: long}
		_, err := client.Acquire(timeoutContext(t, long), req)
		done <- err
	}()
	select {
	case <-soon:
	case <-time.After(7 * time.Second):
		t.Error("no poll was sent within 7s")
	}
	releaseFirst(t, store)
	assert.NoError(t, <-done)
}

// When an older poll reports that an unacknowledged grant has expired, the wait switches to a new
// request ID even though a newer poll is in flight.
func TestWaitSwitchesRequestIDPromptly(t *testing.T) {
	node, store := liveNode(t)
	secondPollArrived := make(chan struct{})
	thirdPollArrived := make(chan struct{})
	polls := pollOrder{node: node}
	var lost atomic.Bool
	node.fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
		switch polls.rank(n) {
		case 0:
			if lost.Swap(true) { // the first poll under the new id
				break
			}
			<-secondPollArrived
			return failCall(&lease.LostError{Record: lease.Record{Key: "k", Owner: "first", Epoch: 1}})
		case 1:
			close(secondPollArrived)
			<-ctx.Done()
			return nil, ctx.Err()
		case 2:
			close(thirdPollArrived)
		}
		return serve()
	}
	wantEarlyPoll(t, dial(t, node), store, thirdPollArrived)
	node.set(func() {
		if ids := node.ids; len(ids) < 3 || ids[0] != ids[1] || ids[2] == ids[0] {
			t.Errorf("request IDs = %q, want one ID twice and then a new one", ids)
		}
	})
}

// After a failed poll, the caller considers the cluster unavailable until it learns the owner, so
// that must not take a whole long poll.
func TestWaitReportsOwnerSoonAfterFailure(t *testing.T) {
	for name, fails := range map[string]struct {
		poll  int
		after time.Duration
	}{
		"the first endpoint is down": {poll: 1},
		"the leader is lost":         {poll: 2, after: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				nodes, c := startInBubble(t, 1, liveStore(t))
				nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
					if n == fails.poll {
						time.Sleep(fails.after)
						return failCall(lease.ErrUnavailable)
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
				req := lease.AcquireRequest{
					Key:       "k",
					Owner:     "o",
					TTL:       time.Minute,
					Wait:      20 * time.Second,
					OnAttempt: onAttempt,
				}
				_, err := c.Acquire(timeoutContext(t, time.Minute), req)
				wantCode(t, "the wait", err, lease.CodeHeld)
				if after := learned.Sub(failed); learned.IsZero() || after > time.Second {
					t.Errorf("the owner was reported %v after the failure, want at most 1s", after)
				}
			})
		})
	}
}

// The response with a grant is delayed until another poll has reported that the lease is lost.
//
// Poll 1 is granted epoch 2. That lease ends just before poll 2, so the wait changes its request ID. It must
// ignore the response to poll 1, which arrives next, and return epoch 3.
func TestWaitIgnoresGrantForAbandonedRequestID(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := liveStore(t)
		releaseFirst(t, store)
		nodes, c := startInBubble(t, 1, store)
		nodes[0].fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
			switch n {
			case 1:
				defer time.Sleep(100 * time.Millisecond) // delays the response, but not the grant
			case 2:
				_, err := store.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 2})
				assert.NoError(t, err)
			default:
				time.Sleep(200 * time.Millisecond)
			}
			return serve()
		}
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 20 * time.Second}
		granted, err := c.Acquire(timeoutContext(t, time.Minute), req)
		if err != nil || granted.Record.Epoch != 3 {
			t.Errorf("Acquire = epoch %d, %v, want epoch 3", granted.Record.Epoch, err)
		}
	})
}
