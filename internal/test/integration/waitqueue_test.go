package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// Each release shares a log entry with the next grant.
func TestWaitersAreEachGrantedOnce(t *testing.T) {
	// Not parallel: load from other clusters could cause an election.
	c := startCluster(t, 3)
	// A new leader starts with an empty queue, so only a round within one term counts.
	for round := range 5 {
		term := c.term()
		separate := c.drainQueue(fmt.Sprint("k", round))
		if len(separate) == 0 {
			return
		}
		if c.term() == term {
			t.Fatalf("epochs %v were not granted in the entry of the release before them", separate)
		}
	}
	t.Fatal("there was an election in every round")
}

// term returns the term of the leader.
func (c *cluster) term() uint64 {
	c.t.Helper()
	status, err := c.dialOnly(c.leader()).Status(c.within(time.Minute))
	require.NoError(c.t, err)
	return status.Term
}

// drainQueue queues many waiters for key, and checks that each is granted once. It returns the epochs
// that were granted in a later entry than the preceding release.
func (c *cluster) drainQueue(key string) (separate []uint64) {
	t := c.t
	client, follower := c.dial(), c.dialFollower()
	first, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "first", TTL: time.Minute})
	require.NoError(t, err)
	n := 200
	if testing.Short() {
		n = 60
	}
	release := func(store lease.Store, r lease.Record) {
		_, err := store.Release(c.within(time.Minute), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
		// A retried release finds the next owner. The history shows that it was applied.
		if err != nil && lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("Release() by %s = %v, want nil or CodeLost", r.Owner, err)
		}
	}
	var holders atomic.Int32
	var grants, enqueued sync.WaitGroup
	for i := range n {
		store := client
		if i%2 == 1 {
			store = follower
		}
		enqueued.Add(1)
		grants.Go(func() {
			var once sync.Once
			ctx := c.within(time.Minute)
			onAttempt := lease.WaitObserver(func(lease.HeldError) { once.Do(enqueued.Done) })
			owner := fmt.Sprint("w", i)
			result, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Minute, Wait: time.Minute, OnAttempt: onAttempt})
			once.Do(enqueued.Done)
			if err != nil {
				t.Errorf("waiting Acquire() by %s = %v, want nil", owner, err)
				return
			}
			if holders.Add(1) > 1 {
				t.Errorf("the key has two holders")
			}
			holders.Add(-1)
			release(store, result.Record)
		})
	}
	enqueued.Wait()
	release(client, first.Record)
	grants.Wait()
	page, err := client.History(c.within(time.Minute), lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
	require.NoError(t, err)
	granted := map[string]int{}
	var before lease.HistoryEntry
	for _, e := range page.Entries {
		if e.Op == lease.OpAcquire {
			granted[e.Owner]++
			if before.Op == lease.OpAcquire {
				t.Errorf("epoch %d was not released", before.Epoch)
			}
			if before.Op == lease.OpRelease && e.Index != before.Index {
				separate = append(separate, e.Epoch)
			}
		}
		before = e
	}
	if last := before.Epoch; last != uint64(n)+1 {
		t.Errorf("%d grants for %d waiters, want one each", last-1, n)
	}
	for owner, times := range granted {
		if times != 1 {
			t.Errorf("%s was granted %d times, want once", owner, times)
		}
	}
	return separate
}

// Waiters rejoin the queue of each new leader automatically.
func TestWaitersDoNotStarveAcrossLeaderChanges(t *testing.T) {
	// Not parallel: the load would starve other clusters into elections.
	c := startCluster(t, 3)
	client := c.dial()
	n, changes := testsize.Pick(50, 12), testsize.Pick(20, 2)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var mu sync.Mutex
	grants := make([]int, n)
	var latest atomic.Pointer[holder.Lease]
	var waiters sync.WaitGroup
	for i := range n {
		waiters.Go(func() {
			h, err := holder.New(client, holder.Config{Owner: fmt.Sprint("w", i), TTL: 4 * time.Second})
			if err != nil {
				t.Error(err)
				return
			}
			defer h.Close()
			for ctx.Err() == nil {
				l, err := h.Await(ctx, "k")
				if err != nil {
					if ctx.Err() == nil {
						t.Errorf("Await() by waiter %d = %v, want nil", i, err)
					}
					return
				}
				if before := latest.Swap(l); before != nil && before.Held() && l.Held() {
					t.Error("the key has two holders")
				}
				if l.Held() {
					mu.Lock()
					grants[i]++
					mu.Unlock()
				}
				if err := l.Release(ctx); err != nil && ctx.Err() == nil {
					t.Logf("%d: release: %v", i, err)
				}
			}
		})
	}
	minGrants := func() int {
		mu.Lock()
		defer mu.Unlock()
		least := grants[0]
		for _, n := range grants {
			least = min(least, n)
		}
		return least
	}
	for range changes {
		leader := c.leader()
		c.Stop(leader)
		c.Start(leader)
	}
	after := minGrants()
	c.eventually("every waiter is granted again", func(context.Context) bool { return minGrants() > after })
	cancel()
	waiters.Wait()
	t.Logf("turns: %v", grants)
}

// The polls use raw gRPC, as a third-party client would.
func TestPollsAreValidatedByEveryNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour})
	require.NoError(t, err)
	poll := func(change func(*leasepb.AcquireRequest)) *leasepb.AcquireRequest {
		req := &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 4000, RequestId: "r", WaitMs: 50}
		change(req)
		return req
	}
	for i := range c.Peers {
		client := leasepb.NewLeaseServiceClient(c.raw(i))
		for _, bad := range []struct {
			name, field string
			req         *leasepb.AcquireRequest
		}{
			{"a long poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = 1001 })},
			{"a poll of more than 10 s", "wait", poll(func(r *leasepb.AcquireRequest) { r.TtlMs, r.WaitMs = 60_000, 10_001 })},
			{"a negative poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = -1 })},
			{"the longest poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = 1<<31 - 1 })},
			{"no request id", "request_id", poll(func(r *leasepb.AcquireRequest) { r.RequestId = "" })},
			{"waited too long", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitedMs = 600_001 })},
			{"waited without a wait", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitMs, r.WaitedMs = 0, 1 })},
		} {
			_, err := client.Acquire(c.within(time.Minute), bad.req)
			if code, field, _ := reason(err); code != string(lease.CodeInvalid) || field != bad.field {
				t.Errorf("%s: Acquire() on %s = %v (reason %q, field %q), want CodeInvalid for %q", bad.name, c.Peers[i].ID, err, code, field, bad.field)
			}
		}
		var began time.Time
		var err error
		c.eventually("a poll is tried before its wait ends", func(ctx context.Context) bool {
			began = time.Now()
			_, err = client.Acquire(ctx, poll(func(*leasepb.AcquireRequest) {}))
			return status.Code(err) != codes.Unavailable && ctx.Err() == nil
		})
		code, _, leader := reason(err)
		if took := time.Since(began); code != string(lease.CodeHeld) || leader.GetId() == "" || took < 50*time.Millisecond {
			t.Errorf("poll on %s returned after %v: %v, want CodeHeld and the leader after at least 50ms", c.Peers[i].ID, took, err)
		}
		if _, err := c.dial(i).Release(c.within(time.Minute), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1, To: "nobody"}); lease.CodeOf(err) != lease.CodeNotWaiting {
			t.Errorf("Release() to an absent waiter on %s = %v, want a rejection", c.Peers[i].ID, err)
		}
	}
}

// The waiter is connected through a follower.
func TestWaiterLeavesQueueOnDisconnect(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	other := c.dial()
	_, err := other.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute})
	require.NoError(t, err)
	disconnected, err := nodetest.Dial([]string{c.APIs[(c.leader()+1)%3]}, client.WithFixedEndpoints())
	require.NoError(t, err)
	queued := make(chan struct{}, 8)
	left := make(chan error, 1)
	go func() {
		onAttempt := lease.WaitObserver(func(lease.HeldError) { queued <- struct{}{} })
		_, err := disconnected.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "gone", TTL: 40 * time.Second, Wait: time.Minute, OnAttempt: onAttempt})
		left <- err
	}()
	<-queued
	_ = disconnected.Close()
	if err := <-left; err == nil {
		t.Error("granted to a closed client")
	}
	c.eventually("the queue is empty", func(ctx context.Context) bool {
		_, err := other.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "next", TTL: time.Minute, Wait: 20 * time.Millisecond})
		held, ok := errors.AsType[*lease.HeldError](err)
		return ok && held.QueuePosition == 1
	})
}
