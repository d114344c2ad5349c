package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// Each of 200 who wait gets its turn, once; a release and the next grant are one entry,
// and nothing that is refused is written.
func TestEveryWaiterGetsItsTurn(t *testing.T) {
	// Not parallel: beside other clusters this one may lose its leader.
	c := startCluster(t, 3)
	// A new leader begins with an empty line, so only a round within one term shows the entries.
	for round := range 5 {
		term := c.term()
		separate := c.takeTurns(fmt.Sprint("k", round))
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
	status, err := c.only(c.leader()).Status(c.within(time.Minute))
	if err != nil {
		c.t.Fatal(err)
	}
	return status.Term
}

// takeTurns has many wait for key, and checks that each gets it once. It returns the epochs that
// were granted in a later entry than the release before them.
func (c *cluster) takeTurns(key string) (separate []uint64) {
	t := c.t
	client, follower := c.dial(), c.follow()
	first, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "first", TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	n := 200
	if testing.Short() {
		n = 60
	}
	release := func(store lease.Store, r lease.Record) {
		_, err := store.Release(c.within(time.Minute), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
		// A release that the client repeats finds the next owner. The history shows that it was done.
		if err != nil && lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("%s: release: %v", r.Owner, err)
		}
	}
	var holders atomic.Int32
	var turns, joined sync.WaitGroup
	for i := range n {
		store := client
		if i%2 == 1 {
			store = follower
		}
		joined.Add(1)
		turns.Go(func() {
			var once sync.Once
			ctx := c.within(time.Minute)
			onTry := lease.WaitObserver(func(lease.HeldError) { once.Do(joined.Done) })
			owner := fmt.Sprint("w", i)
			result, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Minute, Wait: time.Minute, OnAttempt: onTry})
			once.Do(joined.Done)
			if err != nil {
				t.Errorf("%s: %v", owner, err)
				return
			}
			if holders.Add(1) > 1 {
				t.Errorf("two hold the key")
			}
			holders.Add(-1)
			release(store, result.Record)
		})
	}
	joined.Wait()
	release(client, first.Record)
	turns.Wait()
	page, err := client.History(c.within(time.Minute), lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
	if err != nil {
		t.Fatal(err)
	}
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
		t.Errorf("%d grants for %d waiters", last-1, n)
	}
	for owner, times := range granted {
		if times != 1 {
			t.Errorf("%s was granted %d times", owner, times)
		}
	}
	return separate
}

// Nobody starves while the leader goes again and again: whoever waits joins the next
// one's line by itself.
func TestNobodyStarvesThroughLeaderChanges(t *testing.T) {
	// Not parallel: its clients take all the CPU they get, and other clusters would lose their leaders.
	c := startCluster(t, 3)
	client := c.dial()
	n, changes := testsize.Pick(50, 12), testsize.Pick(20, 2)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var mu sync.Mutex
	turns := make([]int, n)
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
						t.Errorf("%d: %v", i, err)
					}
					return
				}
				if before := latest.Swap(l); before != nil && before.Held() && l.Held() {
					t.Error("two hold the key")
				}
				if l.Held() {
					mu.Lock()
					turns[i]++
					mu.Unlock()
				}
				if err := l.Release(ctx); err != nil && ctx.Err() == nil {
					t.Logf("%d: release: %v", i, err)
				}
			}
		})
	}
	all := func() int {
		mu.Lock()
		defer mu.Unlock()
		least := turns[0]
		for _, n := range turns {
			least = min(least, n)
		}
		return least
	}
	for range changes {
		leader := c.leader()
		c.Stop(leader)
		c.Start(leader)
	}
	after := all()
	c.eventually("everyone has had another turn", func(context.Context) bool { return all() > after })
	cancel()
	waiters.Wait()
	t.Logf("turns: %v", turns)
}

// A poll that is not ours: the wire, at every node.
func TestPollsOnTheWire(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	if _, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	poll := func(change func(*leasepb.AcquireRequest)) *leasepb.AcquireRequest {
		req := &leasepb.AcquireRequest{Key: []byte("k"), Owner: []byte("o"), TtlMs: 4000, RequestId: []byte("r"), WaitMs: 50}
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
			{"a poll that wraps", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = 1<<58 + 50 })},
			{"no request id", "request_id", poll(func(r *leasepb.AcquireRequest) { r.RequestId = nil })},
			{"too long waited", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitedMs = 600_001 })},
			{"waited without a wait", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitMs, r.WaitedMs = 0, 1 })},
		} {
			_, err := client.Acquire(c.within(time.Minute), bad.req)
			if why, field, _ := reason(err); why != string(lease.CodeInvalid) || field != bad.field {
				t.Errorf("%s at %s: %v (reason %q, field %q)", bad.name, c.Peers[i].ID, err, why, field)
			}
		}
		var began time.Time
		var err error
		c.eventually("a poll is tried before its wait ends", func(ctx context.Context) bool {
			began = time.Now()
			_, err = client.Acquire(ctx, poll(func(*leasepb.AcquireRequest) {}))
			return status.Code(err) != codes.Unavailable && ctx.Err() == nil
		})
		why, _, leader := reason(err)
		if took := time.Since(began); why != string(lease.CodeHeld) || leader.GetId() == "" || took < 50*time.Millisecond {
			t.Errorf("at %s, after %v: %v", c.Peers[i].ID, took, err)
		}
		if _, err := c.dial(i).Release(c.within(time.Minute), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1, To: "nobody"}); lease.CodeOf(err) != lease.CodeNotWaiting {
			t.Errorf("a release to nobody at %s: %v", c.Peers[i].ID, err)
		}
	}
}

// A process whose connection goes while it waits leaves the line at once, also through
// a follower.
func TestAWaiterThatGoesLeavesTheQueue(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	other := c.dial()
	if _, err := other.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute}); err != nil {
		t.Fatal(err)
	}
	gone, err := nodetest.Dial([]string{c.APIs[(c.leader()+1)%3]}, client.WithFixedEndpoints())
	if err != nil {
		t.Fatal(err)
	}
	inLine := make(chan struct{}, 8)
	left := make(chan error, 1)
	go func() {
		onTry := lease.WaitObserver(func(lease.HeldError) { inLine <- struct{}{} })
		_, err := gone.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "gone", TTL: 40 * time.Second, Wait: time.Minute, OnAttempt: onTry})
		left <- err
	}()
	<-inLine
	_ = gone.Close()
	if err := <-left; err == nil {
		t.Error("granted to a closed client")
	}
	c.eventually("the line is empty", func(ctx context.Context) bool {
		_, err := other.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "next", TTL: time.Minute, Wait: 20 * time.Millisecond})
		held, ok := errors.AsType[*lease.HeldError](err)
		return ok && held.QueuePosition == 1
	})
}
