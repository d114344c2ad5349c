package client_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// An acquire that waits for a key sends a series of long requests, or "polls". A poll that duplicates a slow one costs
// a token from the client's budget. These tests check that the budget limits the load,
// but never keeps a wait from making progress.
//
// The nodes are the fakes of backend_test.go, and nodes[0] is the leader. A node's fault function intercepts each call,
// and applies it by calling serve. In a liveStore, the key "k" is held, and all others are free.

// manyWaits is far more than the budget.
const manyWaits = 100

// waitForFreeKeys makes manyWaits concurrent waits, and returns how long they took.
func waitForFreeKeys(t *testing.T, c *client.Client) time.Duration {
	began := time.Now()
	var waits sync.WaitGroup
	for i := range manyWaits {
		waits.Go(func() {
			_, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: fmt.Sprint(i), Owner: "o", TTL: time.Minute, Wait: time.Minute})
			assert.NoError(t, err)
		})
	}
	waits.Wait()
	return time.Since(began)
}

// The cluster handles one poll at a time, in 100 ms, so the last wait is served after 10 s. The waits may send
// only a few extra polls meanwhile.
func TestWaitsDoNotMultiplyABacklog(t *testing.T) {
	for _, size := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			nodes, c := startInBubble(t, size, liveStore(t))
			busy := make(chan struct{}, 1) // admits one poll at a time
			for _, node := range nodes {
				node.fault = func(ctx context.Context, _ int, serve serveCall) (any, error) {
					busy <- struct{}{}
					defer func() { <-busy }()
					wakeup.Sleep(ctx, 100*time.Millisecond)
					return serve()
				}
			}
			waitForFreeKeys(t, c)
			assert.LessOrEqual(t, totalCalls(nodes), manyWaits+40, "polls at %d nodes", size)
		})
	}
}

// freezeLeader makes the first node stop responding, and the second succeed it.
func freezeLeader(nodes []*backend) {
	delayResponses(time.Hour, nodes[0])
	next := nodes[1]
	next.set(func() { next.leader = wire.Leader{ID: next.id, APIAddr: next.addr} })
}

// The first node fails in one of three ways. All 100 waits must move to the second, although there are only 16 tokens.
func TestWaitsFailOverWithAnEmptyBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The first polls are overdue after 1.25 s. A health check and a dial may get their tokens before a poll does.
		const limit = 1250*time.Millisecond + 3*maxPause
		nodes, c := startInBubble(t, 2, liveStore(t))
		freezeLeader(nodes)
		assert.Less(t, waitForFreeKeys(t, c), limit, "frozen")
		assert.Less(t, waitForFreeKeys(t, dialPastUnreachable(t, liveStore(t))), limit, "unreachable")
		assert.Less(t, waitForFreeKeys(t, dialPastSilent(t, liveStore(t))), limit, "silent, but still named as the leader")
	})
}

// A waiter is in the key's queue only while it has a poll there. So each of 100 waits must send its next poll before
// the previous one ends, without needing a token, and must resume that after a failover.
func TestWaitsStayQueuedWithAnEmptyBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 2, liveStore(t))
		var queued atomic.Int32 // the polls that are in the store
		for _, node := range nodes {
			node.fault = func(ctx context.Context, _ int, serve serveCall) (any, error) {
				queued.Add(1)
				resp, err := serve()
				queued.Add(-1)
				wakeup.Sleep(ctx, 50*time.Millisecond)
				return resp, err
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		var waits sync.WaitGroup
		defer waits.Wait()
		defer cancel()
		for i := range manyWaits {
			waits.Go(func() {
				_, _ = c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: fmt.Sprint(i), TTL: 10 * time.Second, Wait: time.Minute})
			})
		}
		// wantQueued checks for 6 s, which spans several polls, that the store has at least one poll per wait.
		wantQueued := func(when string) {
			for range 150 {
				time.Sleep(40 * time.Millisecond)
				require.GreaterOrEqual(t, int(queued.Load()), manyWaits, "queued polls %s", when)
			}
		}
		time.Sleep(300 * time.Millisecond)
		wantQueued("after the first poll")
		freezeLeader(nodes)
		time.Sleep(7 * time.Second)
		wantQueued("after the node froze")
	})
}

// A wait sends its second poll right after the first, which then returns with the key's owner. That costs a token,
// which the response earns back. Otherwise only the first few of these waits would learn the owner promptly.
func TestWaitsThatAreQueuedReturnTheirTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := startInBubble(t, 1, liveStore(t))
		for i := range manyWaits {
			ctx, cancel := context.WithCancel(t.Context())
			began := time.Now()
			_, _ = c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: time.Minute, OnAttempt: func(error) { cancel() }})
			cancel()
			require.Less(t, time.Since(began), 50*time.Millisecond, "time until wait %d learned the owner", i)
		}
	})
}
