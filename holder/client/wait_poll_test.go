package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/randomtest"
	"github.com/leasenode/leasenode/lease"
)

// An Acquire that waits for its key sends a series of "polls": requests that stay in the key's queue for a limited
// time. Each poll replaces the previous poll that has the same request ID. These tests disturb individual polls.
// Normally, they are sent at these times:
//
//	0 ms   the short poll, which lasts 250 ms
//	10 ms  the first long poll
//	7.5 s  the second long poll
//
// The nodes are the fakes of backend_test.go. A node's fault function intercepts each call: it gets the call's number,
// from 1, and serve, which applies the call. In the store of liveNode and liveStore, the owner "first" holds the key
// "k" until the test calls releaseFirst.

// The first long poll returns "held" immediately, as it does if the short poll arrives late and replaces it. The client
// must send the second long poll early, to keep its place in the queue.
func TestWaitReplacesSupersededPollPromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, store := liveNode(t)
		secondLongPollArrived := make(chan struct{})
		polls := pollOrder{node: node}
		node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			switch polls.rank(n) {
			case firstLongPoll:
				return failCall(&lease.HeldError{
					Record:        lease.Record{Key: "k", Owner: "first", Epoch: 1},
					QueuePosition: 1,
				})
			case secondLongPoll:
				close(secondLongPollArrived)
			}
			return serve()
		}
		wantEarlyPoll(t, dial(t, node), store, secondLongPollArrived)
	})
}

// pollOrder identifies the polls that a node receives. The number of a call is not enough, because polls use separate
// connections, and may arrive out of order.
type pollOrder struct {
	node      *backend
	longPolls int // how many have arrived
}

// The results of [pollOrder.rank].
const (
	shortPoll      = 0
	firstLongPoll  = 1
	secondLongPoll = 2
)

// rank returns 0 if call n is a short poll, and otherwise its rank among the long polls, from 1. All calls to the node
// must be acquires.
func (o *pollOrder) rank(n int) int {
	const maxShortPollMillis = 1000
	o.node.mu.Lock()
	defer o.node.mu.Unlock()
	if o.node.waits[n-1] <= maxShortPollMillis {
		return shortPoll
	}
	o.longPolls++
	return o.longPolls
}

// wantEarlyPoll starts an Acquire that waits for "k", and checks that pollArrived is closed before the regular time of
// the second long poll. It then releases "k", and expects the Acquire to succeed.
func wantEarlyPoll(t *testing.T, client *client.Client, store lease.Store, pollArrived chan struct{}) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: 10 * time.Minute, Wait: long}
		_, err := client.Acquire(timeoutContext(t, long), req)
		done <- err
	}()
	select {
	case <-pollArrived:
	case <-time.After(7 * time.Second):
		t.Error("no poll was sent within 7s")
	}
	releaseFirst(t, store)
	assert.NoError(t, <-done)
}

// A poll fails with LostError if its request ID has had a grant, which has ended before the client heard of it. The
// cluster grants a key only once per ID, so the wait needs a new ID.
//
// Here the short poll fails that way while the first long poll hangs. The wait must poll with a new ID immediately,
// without waiting for the long poll.
func TestWaitSwitchesRequestIDPromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkIDs := randomtest.Predict(t)
		node, store := liveNode(t)
		firstLongPollArrived := make(chan struct{})
		secondLongPollArrived := make(chan struct{})
		polls := pollOrder{node: node}
		var reportedLost atomic.Bool
		node.fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
			switch polls.rank(n) {
			case shortPoll:
				hasNewID := reportedLost.Swap(true) // the new ID begins with a short poll too
				if hasNewID {
					break
				}
				<-firstLongPollArrived
				return failCall(&lease.LostError{Record: lease.Record{Key: "k", Owner: "first", Epoch: 1}})
			case firstLongPoll:
				close(firstLongPollArrived)
				<-ctx.Done()
				return nil, ctx.Err()
			case secondLongPoll:
				close(secondLongPollArrived)
			}
			return serve()
		}
		wantEarlyPoll(t, dial(t, node), store, secondLongPollArrived)
		node.set(func() {
			if ids := node.ids; len(ids) < 3 || ids[0] != ids[1] || ids[2] == ids[0] {
				t.Errorf("request IDs = %q, want one ID twice and then a new one", ids)
			}
			checkIDs(2, node.ids)
		})
	})
}

// One poll fails, and OnAttempt reports that to the caller. The caller considers the cluster unavailable until
// OnAttempt reports the key's owner. That report must follow within 1 s, not at the end of a long poll.
func TestWaitReportsOwnerSoonAfterFailure(t *testing.T) {
	for name, fails := range map[string]struct {
		poll  int           // the number of the poll that fails
		after time.Duration // how long that poll takes to fail
	}{
		"the first endpoint is down": {poll: 1},
		"the leader is lost":         {poll: 2, after: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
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

// A wait must not return a grant that it knows to be lost:
//
//	0 ms     Poll 1 is granted epoch 2, but its response is delayed.
//	10 ms    The test releases epoch 2. Poll 2 reports the grant as lost, so the wait changes its request ID.
//	100 ms   The response to poll 1 arrives. The wait must ignore it.
//	210 ms   A poll with the new ID is granted epoch 3.
func TestWaitIgnoresGrantForAbandonedRequestID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
