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

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// liveStore returns a store whose clock goes by itself, with k held.
func liveStore(t *testing.T) lease.Store {
	t.Helper()
	store := leasetest.NewMemory(lease.NewSystemClock())
	if _, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute}); err != nil {
		t.Fatal(err)
	}
	return store
}

// liveNode runs a node on a liveStore.
func liveNode(t *testing.T) (*backend, lease.Store) {
	t.Helper()
	store := liveStore(t)
	return startNode(t, "a", store), store
}

func releaseFirst(t *testing.T, store lease.Store) {
	t.Helper()
	if _, err := store.Release(t.Context(), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1}); err != nil {
		t.Error(err)
	}
}

// A wait is a row of polls of one request id, each sent before the one before ends, at
// least four in a ttl, so that the place is never without one.
func TestAWaitIsARowOfPolls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, c := startInBubble(t, 1, store)
		node := nodes[0]
		var mu sync.Mutex
		out, least := 0, 2
		began := time.Now()
		node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			mu.Lock()
			out++
			mu.Unlock()
			defer func() {
				mu.Lock()
				defer mu.Unlock()
				if out--; time.Since(began) < 3*time.Second {
					least = min(least, out)
				}
			}()
			return serve()
		}
		time.AfterFunc(4*time.Second, func() { releaseFirst(t, store) })
		result, err := c.Acquire(within(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: 4 * time.Second, Wait: long})
		if err != nil || result.Record.Epoch != 2 {
			t.Fatalf("%v, %v", result, err)
		}
		mu.Lock()
		defer mu.Unlock()
		node.set(func() {
			if n := len(node.ids); n < 5 || n > 9 {
				t.Errorf("%d polls in 4 s, a ttl", n)
			}
			for _, id := range node.ids {
				if id == "" || id != node.ids[0] {
					t.Errorf("request ids %q", node.ids)
				}
			}
		})
		if least < 1 {
			t.Error("a poll ended without another on its way")
		}
	})
}

func TestAWaitThatIsOver(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		_, c := startInBubble(t, 1, liveStore(t))
		var told []string
		onAttempt := lease.WaitObserver(func(held lease.HeldError) { told = append(told, held.Record.Owner) })
		began := time.Now()
		_, err := c.Acquire(within(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 300 * time.Millisecond, OnAttempt: onAttempt})
		held, ok := errors.AsType[*lease.HeldError](err)
		if took := time.Since(began); !ok || held.QueuePosition != 1 || took < 280*time.Millisecond || took > 320*time.Millisecond {
			t.Errorf("after %v: %v", took, err)
		}
		if !slices.Equal(told, []string{"first"}) {
			t.Errorf("told of %q", told)
		}
	})
}

// A deadline ends the wait so early that the rejection is known; a cancellation does not.
func TestAWaitWhoseContextEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		_, client := startInBubble(t, 1, liveStore(t))
		_, err := client.Acquire(within(t, 500*time.Millisecond), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long})
		wantCode(t, "with a deadline", err, lease.CodeHeld)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			defer cancel()
			synctest.Wait() // a poll waits at the node
		}()
		_, err = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long})
		wantCode(t, "cancelled", err, lease.CodeOutcomeUnknown)
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%v", err)
		}
	})
}

// After a poll that may have been granted unheard, the outcome of a cancelled wait is unknown. Its
// error says why the latest poll failed.
func TestACancelledWaitSaysWhyPollsFailed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t), rarelyHedge())
		nodes[0].fault = func(_ context.Context, n int, _ serveCall) (any, error) {
			if n == 1 {
				return nil, wire.StatusOf(lease.ErrOutcomeUnknown, wire.Leader{}).Err()
			}
			return nil, wire.StatusOf(fmt.Errorf("no leader is known: %w", lease.ErrUnavailable), wire.Leader{}).Err()
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		enough, attempts := errors.New("enough"), 0
		onAttempt := func(error) {
			if attempts++; attempts == 4 {
				cancel(enough)
			}
		}
		_, err := c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long, OnAttempt: onAttempt})
		wantCode(t, "cancelled", err, lease.CodeOutcomeUnknown)
		if errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, enough) || !strings.Contains(err.Error(), "no leader is known") {
			t.Errorf("%v", err)
		}
	})
}

// When the leader goes, the wait goes on at another, under the same request id; when
// the answer is that a grant has ended unheard, under a new one.
func TestAWaitOutlivesItsLeader(t *testing.T) {
	store := liveStore(t)
	a, b := startNode(t, "a", store), startNode(t, "b", store)
	b.leader = a.leader
	inLine := make(chan struct{}, 8)
	onAttempt := lease.WaitObserver(func(lease.HeldError) { inLine <- struct{}{} })
	var newID atomic.Bool
	b.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
		var old bool
		b.set(func() { old = b.ids[n-1] == b.ids[0] })
		if old { // to each poll of that id: two may be in flight
			return nil, wire.StatusOf(&lease.LostError{Record: lease.Record{Key: "k", Owner: "o", Epoch: 1}}, wire.Leader{}).Err()
		}
		newID.Store(true)
		return serve()
	}
	done := make(chan error, 1)
	go func() {
		result, err := dial(t, a, b).Acquire(within(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long, OnAttempt: onAttempt})
		if err == nil && result.Record.Epoch != 2 {
			err = errors.New("another epoch")
		}
		done <- err
	}()
	<-inLine
	b.set(func() { b.leader.ID, b.leader.APIAddr = "b", b.addr })
	a.server.Stop()
	polltest.Eventually(t, long, "a poll has a new request id", newID.Load)
	releaseFirst(t, store)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	a.set(func() {
		b.set(func() {
			if b.ids[0] != a.ids[0] {
				t.Errorf("request ids %q, then %q", a.ids, b.ids)
			}
		})
	})
}

// The wait ends at its end, also if the last that is heard of it is that an old poll has
// had no answer.
func TestAWaitEndsThoughAnOldPollEndsLast(t *testing.T) {
	node, _ := liveNode(t)
	began := time.Now()
	node.fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
		switch {
		case n == 1: // the leader hears of it and answers no more
			<-ctx.Done()
			return nil, ctx.Err()
		case time.Since(began) < 2*time.Second:
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		}
		return serve()
	}
	ctx := within(t, long)
	_, err := dial(t, node).Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: 10 * time.Second, Wait: time.Second})
	if lease.CodeOf(err) != lease.CodeHeld || ctx.Err() != nil {
		t.Errorf("after %v: %v", time.Since(began), err)
	}
}

// However many wait, all are in line, and the other calls of a process are served.
func TestPollsDoNotHoldUpOthers(t *testing.T) {
	node, _ := liveNode(t)
	client := dial(t, node)
	ctx, cancel := context.WithCancel(t.Context())
	var joined, ended sync.WaitGroup
	for i := range maxStreams + 50 {
		joined.Add(1)
		ended.Go(func() {
			var once sync.Once
			onAttempt := lease.WaitObserver(func(lease.HeldError) { once.Do(joined.Done) })
			_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: strings.Repeat("o", i%200+1), TTL: time.Minute, Wait: long, OnAttempt: onAttempt})
			once.Do(joined.Done)
		})
	}
	joined.Wait()
	acquired(t, client, lease.AcquireRequest{Key: "another", Owner: "o", TTL: time.Minute})
	cancel()
	ended.Wait()
}

// A machine that was suspended while the answer was on its way has less of the lease left,
// though no timer has seen it: what remains is counted on the client's clock.
func TestWhatRemainsAfterAWaitIsCountedOnTheClientsClock(t *testing.T) {
	const slept = 20 * time.Second
	for name, wait := range map[string]time.Duration{"of the answered poll": long, "of the last word": time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			node, store := liveNode(t)
			clock := leasetest.NewManualClock(time.Now())
			var granted sync.Once
			node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
				if wait < time.Second && n == 1 { // the only poll fails, so that it is asked again without waiting
					time.Sleep(10 * time.Millisecond)
					releaseFirst(t, store)
					return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
				}
				resp, err := serve()
				if err == nil {
					granted.Do(func() { clock.Advance(slept) })
				}
				return resp, err
			}
			if wait == long {
				time.AfterFunc(50*time.Millisecond, func() { releaseFirst(t, store) })
			}
			client, err := client.Dial([]string{node.addr}, rarelyHedge(), client.WithClock(clock))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			result, err := client.Acquire(within(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait})
			if err != nil || result.Remaining > time.Minute-slept || result.Remaining < time.Minute-slept-time.Second {
				t.Errorf("%v remain, %v", result.Remaining, err)
			}
		})
	}
}
