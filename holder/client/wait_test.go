package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover an Acquire that waits for its key. It sends a series of "polls": requests that stay in the key's
// queue for a limited time.
//
// The nodes are the fakes of backend_test.go, and nodes[0] is the leader. A node's fault function intercepts each call:
// it gets the call's number, from 1, and serve, which applies the call. A node records the request ID of each poll in
// ids. node.set runs a function under the node's mutex, also just to read. long is 30 s.

// liveStore returns a store on the system clock, on which the owner "first" holds "k" at epoch 1.
func liveStore(t *testing.T) lease.Store {
	t.Helper()
	store := leasetest.NewMemory(lease.NewSystemClock())
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute})
	require.NoError(t, err)
	return store
}

// liveNode runs a node on a liveStore.
func liveNode(t *testing.T) (*backend, lease.Store) {
	t.Helper()
	store := liveStore(t)
	return startNode(t, "a", store), store
}

// failCall is the result of a fault function that makes the node respond with err.
func failCall(err error) (any, error) { return nil, wire.StatusOf(err, wire.Leader{}).Err() }

func releaseFirst(t *testing.T, store lease.Store) {
	t.Helper()
	_, err := store.Release(t.Context(), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1})
	assert.NoError(t, err)
}

// An Acquire with a TTL of 4 s waits for 4 s. To keep its place in the queue, it must send all polls with one request
// ID, and each before the previous poll has returned. It must also send at least four polls per TTL.
func TestWaitSendsOverlappingPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, c := startInBubble(t, 1, store)
		node := nodes[0]
		var mu sync.Mutex
		// minInFlight is the fewest polls that remained when one returned. Only the first 3 s count, because the poll
		// that is granted at 4 s needs no successor.
		inFlight, minInFlight := 0, 2
		began := time.Now()
		node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			mu.Lock()
			inFlight++
			mu.Unlock()
			defer func() {
				mu.Lock()
				defer mu.Unlock()
				inFlight--
				if time.Since(began) < 3*time.Second {
					minInFlight = min(minInFlight, inFlight)
				}
			}()
			return serve()
		}
		time.AfterFunc(4*time.Second, func() { releaseFirst(t, store) })
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: 4 * time.Second, Wait: long}
		result, err := c.Acquire(timeoutContext(t, long), req)
		if err != nil || result.Record.Epoch != 2 {
			t.Fatalf("Acquire = %v, %v, want epoch 2", result, err)
		}
		mu.Lock()
		defer mu.Unlock()
		node.set(func() {
			if n := len(node.ids); n < 5 || n > 9 {
				t.Errorf("got %d polls in one TTL, want 5 to 9", n)
			}
			for _, id := range node.ids {
				if id == "" || id != node.ids[0] {
					t.Errorf("request IDs = %q, want all equal", node.ids)
				}
			}
		})
		if minInFlight < 1 {
			t.Error("a poll returned with no other in flight")
		}
	})
}

func TestWaitTimeoutReturnsHeldError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := startInBubble(t, 1, liveStore(t))
		var reported []string
		onAttempt := protocol.WaitObserver(func(held lease.HeldError) { reported = append(reported, held.Record.Owner) })
		began := time.Now()
		req := lease.AcquireRequest{
			Key:       "k",
			Owner:     "o",
			TTL:       time.Minute,
			Wait:      300 * time.Millisecond,
			OnAttempt: onAttempt,
		}
		_, err := c.Acquire(timeoutContext(t, long), req)
		var held *lease.HeldError
		require.ErrorAs(t, err, &held)
		assert.EqualValues(t, 1, held.QueuePosition)
		assert.WithinDuration(t, began.Add(req.Wait), time.Now(), 20*time.Millisecond)
		if !slices.Equal(reported, []string{"first"}) {
			t.Errorf("observed owners = %q, want only first", reported)
		}
	})
}

// The context of a wait ends in two ways. If it has a deadline, the last poll is timed to return "held" before that
// deadline. A cancellation instead cuts off a poll that may have been granted, so the outcome is unknown.
func TestWaitOutcomeWhenContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := startInBubble(t, 1, liveStore(t))
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long}
		_, err := client.Acquire(timeoutContext(t, 500*time.Millisecond), req)
		wantCode(t, "with a deadline", err, lease.CodeHeld)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			defer cancel()
			synctest.Wait() // a poll waits at the node
		}()
		_, err = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long})
		wantCode(t, "cancelled", err, lease.CodeOutcomeUnknown)
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Acquire = %v, want Canceled", err)
		}
	})
}

// After a lost response, a canceled wait has an unknown outcome. Its error includes the latest
// poll's failure.
func TestWaitCancellationReportsPollFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t), rarelyHedge())
		nodes[0].fault = func(_ context.Context, n int, _ serveCall) (any, error) {
			if n == 1 {
				return failCall(lease.ErrOutcomeUnknown)
			}
			return failCall(fmt.Errorf("no leader is known: %w", lease.ErrUnavailable))
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		errStop := errors.New("enough")
		attempts := 0
		onAttempt := func(error) {
			attempts++
			if attempts == 4 {
				cancel(errStop)
			}
		}
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long, OnAttempt: onAttempt}
		_, err := c.Acquire(ctx, req)
		wantCode(t, "cancelled", err, lease.CodeOutcomeUnknown)
		assert.NotErrorIs(t, err, lease.ErrUnavailable)
		assert.ErrorIs(t, err, errStop)
		assert.ErrorContains(t, err, "no leader is known")
	})
}

// A wait keeps its request ID across a leader change, and replaces it only when a grant is reported
// as lost.
//
// The wait is queued at node a, which then stops. Node b responds "lost" to the first request ID that it sees,
// and serves any other.
func TestWaitSurvivesLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := liveStore(t)
		a := startNode(t, "a", store)
		b := startNode(t, "b", store)
		b.leader = a.leader
		queued := make(chan struct{}, 8)
		onAttempt := protocol.WaitObserver(func(lease.HeldError) { queued <- struct{}{} })
		var newID atomic.Bool
		b.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			var hasFirstID bool
			b.set(func() { hasFirstID = b.ids[n-1] == b.ids[0] })
			if hasFirstID { // two polls with that ID may be in flight, and both must fail
				return failCall(&lease.LostError{Record: lease.Record{Key: "k", Owner: "o", Epoch: 1}})
			}
			newID.Store(true)
			return serve()
		}
		done := make(chan error, 1)
		go func() {
			req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long, OnAttempt: onAttempt}
			result, err := dial(t, a, b).Acquire(timeoutContext(t, long), req)
			if err == nil && result.Record.Epoch != 2 {
				err = errors.New("granted at the wrong epoch")
			}
			done <- err
		}()
		<-queued
		b.set(func() { b.leader.ID, b.leader.APIAddr = "b", b.addr })
		a.server.Stop()
		polltest.Eventually(t, long, "a poll has a new request id", newID.Load)
		releaseFirst(t, store)
		require.NoError(t, <-done)
		a.set(func() {
			b.set(func() {
				if b.ids[0] != a.ids[0] {
					t.Errorf("request IDs = %q, then %q, want the same ID across the leader change", a.ids, b.ids)
				}
			})
		})
	})
}

// The first poll hangs, and the node is unavailable until after the wait of 1 s is over. The client must then settle
// the outcome with an ordinary acquire, instead of waiting for that poll until ctx ends.
func TestWaitEndsOnTimeDespiteHangingPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, _ := liveNode(t)
		began := time.Now()
		node.fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
			switch {
			case n == 1: // the leader never responds
				<-ctx.Done()
				return nil, ctx.Err()
			case time.Since(began) < 2*time.Second:
				return failCall(lease.ErrUnavailable)
			}
			return serve()
		}
		ctx := timeoutContext(t, long)
		req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: 10 * time.Second, Wait: time.Second}
		_, err := dial(t, node).Acquire(ctx, req)
		if lease.CodeOf(err) != lease.CodeHeld || ctx.Err() != nil {
			t.Errorf("Acquire took %v and returned %v, want LEASE_HELD before the deadline", time.Since(began), err)
		}
	})
}

// With more waiters than a connection has streams, all are queued and other calls still succeed.
func TestPollsDoNotBlockOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, _ := liveNode(t)
		client := dial(t, node)
		ctx, cancel := context.WithCancel(t.Context())
		var queued, wg sync.WaitGroup
		for i := range maxStreams + 50 {
			queued.Add(1)
			wg.Go(func() {
				var once sync.Once
				onAttempt := protocol.WaitObserver(func(lease.HeldError) { once.Do(queued.Done) })
				req := lease.AcquireRequest{
					Key:       "k",
					Owner:     strings.Repeat("o", i%200+1),
					TTL:       time.Minute,
					Wait:      long,
					OnAttempt: onAttempt,
				}
				_, _ = client.Acquire(ctx, req)
				once.Do(queued.Done)
			})
		}
		queued.Wait()
		mustAcquire(t, client, lease.AcquireRequest{Key: "another", Owner: "o", TTL: time.Minute})
		cancel()
		wg.Wait()
	})
}

// The machine is suspended for 20 s while a grant is on its way: the client's clock advances, but Go's timers do not.
// Remaining must be 20 s shorter than the TTL. A grant can arrive in two ways:
//
//	poll           The key is released during a long wait, and a poll gets it.
//	final attempt  The only poll of a 1 ms wait fails. The client then sends an ordinary acquire, which gets the key.
func TestWaitMeasuresRemainingOnClientClock(t *testing.T) {
	const slept = 20 * time.Second
	for name, wait := range map[string]time.Duration{"poll": long, "final attempt": time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node, store := liveNode(t)
				clock := leasetest.NewManualClock(time.Now())
				usesFinalAttempt := wait != long
				var granted sync.Once
				node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
					if usesFinalAttempt && n == 1 {
						time.Sleep(10 * time.Millisecond)
						releaseFirst(t, store)
						return failCall(lease.ErrUnavailable)
					}
					resp, err := serve()
					if err == nil {
						granted.Do(func() { clock.Advance(slept) })
					}
					return resp, err
				}
				if !usesFinalAttempt {
					time.AfterFunc(50*time.Millisecond, func() { releaseFirst(t, store) })
				}
				client, err := client.Dial([]string{node.addr}, rarelyHedge(), inMemory(), client.WithClock(clock))
				require.NoError(t, err)
				defer client.Close()
				req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait}
				result, err := client.Acquire(timeoutContext(t, long), req)
				require.NoError(t, err)
				assert.LessOrEqual(t, result.Remaining, req.TTL-slept)
				assert.GreaterOrEqual(t, result.Remaining, req.TTL-slept-time.Second)
			})
		})
	}
}

// The node fails every poll of 300 waits, which share one budget. When it recovers, all must succeed soon after the
// next token. A dial may take one first.
func TestFailingWaitsShareOneBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const waits = 300
		nodes, c := startInBubble(t, 1, liveStore(t))
		node := nodes[0]
		node.fault = func(context.Context, int, serveCall) (any, error) {
			return failCall(lease.ErrUnavailable)
		}
		var wg sync.WaitGroup
		for i := range waits {
			wg.Go(func() {
				req := lease.AcquireRequest{Key: fmt.Sprint(i), Owner: "o", TTL: 10 * time.Second, Wait: time.Minute}
				_, err := c.Acquire(t.Context(), req)
				assert.NoError(t, err)
			})
		}
		time.Sleep(2 * time.Second)
		before := node.count()
		time.Sleep(2 * time.Second)
		assert.LessOrEqual(t, node.count()-before, burst+reserve+2, "polls in 2s")
		node.set(func() { node.fault = nil })
		healed := time.Now()
		wg.Wait()
		assert.Less(t, time.Since(healed), 3*maxPause, "time to recover")
	})
}
