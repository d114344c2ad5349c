package e2e_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These tests use three real node processes. c.signalAll signals all of them, and c.quorum returns the leader and one
// follower. c.history lists a key's grants as "owner:epoch", so "r1:1" means that the key was granted only once.

// For a longer run: go test ./holder/e2e -run Leader -args -kills 20
var kills = flag.Int("kills", 0, "number of leader kills (default 8, or 2 with -short)")

// All nodes are paused until the leases are fenced, which takes at most 8 - 5 = 3 s. The large margin leaves time to
// renew them before they expire, so they resume at the same epoch.
func TestHoldersAreFencedDuringOutageAndResume(t *testing.T) {
	c := startCluster(t)
	const ttl, margin = 8 * time.Second, 5 * time.Second
	h := c.holder(c.Dial(), holder.Config{Owner: "r1", TTL: ttl, Margin: margin})
	var leases []*holder.Lease
	for i := range 20 {
		l, err := h.Acquire(c.timeoutContext(), fmt.Sprintf("k%d", i))
		require.NoError(t, err)
		leases = append(leases, l)
	}
	c.signalAll(syscall.SIGSTOP)
	for _, l := range leases {
		if left := l.Remaining(); left > ttl-margin {
			t.Errorf("%s is held for %v more, into the margin", l.Key(), left)
		}
	}
	// Package holder tests the exact time of the cancellation, in virtual time.
	for _, l := range leases {
		<-l.Context().Done()
		if l.Held() {
			t.Errorf("%s: the context ended before the lease", l.Key())
		}
	}
	c.signalAll(syscall.SIGCONT)
	for _, l := range leases {
		c.Eventually("the lease is resumed", func(context.Context) bool { return l.Held() })
		if got := c.history(l.Key()); got != "r1:1" {
			t.Errorf("history of %s = %s, want r1:1", l.Key(), got)
		}
	}
}

// tenure is the interval in which an owner considered a key held.
type tenure struct {
	key      string
	epoch    uint64
	from, to time.Duration
}

// tenures records the tenures of all owners on one clock.
type tenures struct {
	clock lease.Clock
	mu    sync.Mutex
	list  []tenure
}

func (ts *tenures) add(l *holder.Lease, from time.Duration) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.list = append(ts.list, tenure{l.Key(), l.Epoch(), from, ts.clock.Monotonic()})
}

// check looks for two owners of one key at one time, and for epochs granted twice.
func (ts *tenures) check(t *testing.T) {
	t.Helper()
	seen := map[string]tenure{}
	for _, a := range ts.list {
		id := fmt.Sprint(a.key, "@", a.epoch)
		if b, twice := seen[id]; twice {
			t.Errorf("granted twice: %+v and %+v", a, b)
		}
		seen[id] = a
	}
	for i, a := range ts.list {
		for _, b := range ts.list[:i] {
			if a.key == b.key && a.from < b.to && b.from < a.to {
				t.Errorf("overlapping owners: %+v and %+v", a, b)
			}
		}
	}
	t.Logf("%d tenures", len(ts.list))
}

// The leader is killed repeatedly while 150 holders keep their keys, and 25 pairs of holders contend for one key each.
// No holder may be fenced, and no key may have two owners at once.
func TestLeaderKillsFenceNoHolder(t *testing.T) {
	const perClient = 10 // holders
	keepers := testsize.Pick(150, 30)
	pairs := testsize.Pick(25, 5)
	c := startCluster(t)
	var clients []*client.Client
	for range (keepers + 2*pairs) / perClient {
		clients = append(clients, c.Dial())
	}
	newHolder := func(i int) *holder.Holder {
		return c.holder(clients[i/perClient], holder.Config{
			Owner: fmt.Sprintf("r%d", i), TTL: 10 * time.Second,
			OnChange: func(change holder.Change) {
				if change.State == holder.StateFenced || change.State == holder.StateLost {
					t.Errorf("%s was fenced: %v", change.Lease.Key(), change.Fence)
				}
			},
		})
	}
	ts := &tenures{clock: lease.NewSystemClock()}
	var kept []*holder.Lease
	for i := range keepers {
		l, err := newHolder(i).Acquire(c.timeoutContext(), fmt.Sprintf("kept/%d", i))
		require.NoError(t, err)
		kept = append(kept, l)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var contenders sync.WaitGroup
	for i := range 2 * pairs {
		h := newHolder(keepers + i)
		contenders.Go(func() { contend(ctx, t, h, fmt.Sprintf("shared/%d", i/2), ts) })
	}
	n := *kills
	switch {
	case n == 0 && testing.Short():
		n = 2
	case n == 0:
		n = 8
	}
	killLeaders(c, n)
	cancel()
	contenders.Wait()
	ts.check(t)
	for _, l := range kept {
		if err := l.Check(); err != nil || l.Epoch() != 1 {
			t.Errorf("%s at epoch %d: Check = %v, want nil at epoch 1", l.Key(), l.Epoch(), err)
		}
	}
}

// contend repeatedly acquires key and holds it briefly.
func contend(ctx context.Context, t *testing.T, h *holder.Holder, key string, ts *tenures) {
	for ctx.Err() == nil {
		err := h.Run(ctx, key, func(ctx context.Context, l *holder.Lease) error {
			from := ts.clock.Monotonic()
			select {
			case <-ctx.Done():
			case <-time.After(300 * time.Millisecond):
			}
			if l.Check() == nil {
				ts.add(l, from)
			}
			return nil
		})
		if err != nil && ctx.Err() == nil {
			t.Errorf("Run(%s) = %v, want nil", key, err)
		}
	}
}

// killLeaders kills each leader two seconds after its election.
func killLeaders(c *cluster, times int) {
	c.T.Helper()
	for range times {
		leader := c.Leader()
		c.Signal(leader, syscall.SIGKILL)
		began := time.Now()
		c.Restart(leader)
		c.Leader()
		c.T.Logf("killed n%d; the cluster recovered after %v", leader+1, time.Since(began).Round(time.Millisecond))
		select {
		case <-time.After(2 * time.Second):
		case <-c.T.Context().Done():
		}
	}
}

// The cluster clock pauses without a leader, so the lease survives an outage longer than its TTL,
// and Run resumes it at the same epoch.
func TestRunResumesAfterOutageLongerThanTTL(t *testing.T) {
	c := startCluster(t)
	const ttl, margin = 12 * time.Second, 8 * time.Second
	h := c.holder(c.Dial(), holder.Config{Owner: "r1", TTL: ttl, Margin: margin})
	// The first run of the work causes the outage, and is fenced. The second run shows that the lease has resumed.
	runs := 0
	err := h.Run(c.timeoutContext(), "k", func(ctx context.Context, l *holder.Lease) error {
		if err := l.Check(); err != nil || l.Epoch() != 1 {
			t.Errorf("run %d at epoch %d: Check = %v, want nil at epoch 1", runs, l.Epoch(), err)
		}
		runs++
		if runs == 2 {
			return nil
		}
		down := c.quorum()
		for _, node := range down {
			c.Signal(node, syscall.SIGKILL)
		}
		outageEnd := time.After(ttl + time.Second)
		<-ctx.Done()
		<-outageEnd
		for _, node := range down {
			c.Restart(node)
		}
		return context.Cause(ctx)
	}, holder.WithReacquire())
	if err != nil || runs != 2 {
		t.Errorf("after %d runs, Run = %v, want nil after 2", runs, err)
	}
	if got := c.history("k"); got != "r1:1" {
		t.Errorf("history = %s, want r1:1", got)
	}
}

// A batch release hands keys to their waiters. In an outage, Shutdown reports the unreleased leases
// by its deadline.
func TestShutdownHandsOffKeysAndReportsUnreleased(t *testing.T) {
	c := startCluster(t)
	const keys = 1200
	first := c.holder(c.Dial(), holder.Config{Owner: "first", TTL: time.Minute})
	acquired := make(chan error, keys)
	for i := range keys {
		go func() {
			l, err := first.Acquire(c.timeoutContext(), fmt.Sprintf("k%d", i))
			if err == nil {
				l.MarkWorkDone()
			}
			acquired <- err
		}()
	}
	for range keys {
		require.NoError(t, <-acquired)
	}

	// The next holder waits for some of the keys.
	next := c.holder(c.Dial(), holder.Config{Owner: "next", TTL: time.Minute})
	const waiting = 20
	// Each waiter sends on granted twice: nil once it is queued, and later the result of Await.
	granted := make(chan error, waiting)
	for i := range waiting {
		go func() {
			queued := make(chan struct{})
			var once sync.Once
			observer := holder.WithWaitObserver(func(lease.HeldError) { once.Do(func() { close(queued) }) })
			go func() {
				<-queued
				granted <- nil
			}()
			_, err := next.Await(c.timeoutContext(), fmt.Sprintf("k%d", i), observer)
			granted <- err
		}()
	}
	for range waiting { // until all are queued
		require.NoError(t, <-granted)
	}

	// The first holder releases all keys in a few batches, and the waiters get theirs.
	before := first.Stats().Requests
	require.NoError(t, first.Shutdown(c.timeoutContext()))
	if n := first.Stats().Requests - before; n > 10 {
		t.Errorf("Shutdown sent %d requests, want at most 10", n)
	}
	for range waiting {
		assert.NoError(t, <-granted)
	}

	// With all nodes paused, the next holder cannot release the keys that it has just received.
	c.signalAll(syscall.SIGSTOP)
	defer c.signalAll(syscall.SIGCONT)
	c.Eventually("the signal has stopped the nodes", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		_, err := c.client.Get(ctx, lease.GetRequest{Key: "k"})
		return err != nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	began := time.Now()
	unreleased, ok := errors.AsType[*holder.NotReleasedError](next.Shutdown(ctx))
	if !ok || len(unreleased.Leases) != waiting {
		t.Errorf("Shutdown = %v, want %d unreleased leases", unreleased, waiting)
	}
	if took := time.Since(began); took > waitTimeout/2 {
		t.Errorf("Shutdown took %v, want about 1s", took)
	}
}
