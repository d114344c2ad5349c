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

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A minute of it: go test ./holder/e2e -run Leader -args -kills 20
var kills = flag.Int("kills", 0, "how often the leader is killed; 0 for 8 times, and 2 under -short")

func TestHoldersStopOnTimeWithoutAStoreAndResumeWithIt(t *testing.T) {
	c := startCluster(t)
	const ttl, margin = 8 * time.Second, 5 * time.Second
	h := c.holder(c.Dial(), holder.Config{Owner: "r1", TTL: ttl, Margin: margin})
	var leases []*holder.Lease
	for i := range 20 {
		l, err := h.Acquire(c.within(), fmt.Sprintf("k%d", i))
		if err != nil {
			t.Fatal(err)
		}
		leases = append(leases, l)
	}
	c.signalAll(syscall.SIGSTOP)
	for _, l := range leases {
		if left := l.Remaining(); left > ttl-margin {
			t.Errorf("%s is held for %v more, into the margin", l.Key(), left)
		}
	}
	// That a context ends just at the deadline is shown in package holder, on a clock that no load holds up.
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
			t.Errorf("history of %s: %s", l.Key(), got)
		}
	}
}

// tenure is how long an owner held a key, as the owner itself saw it.
type tenure struct {
	key      string
	epoch    uint64
	from, to time.Duration
}

// tenures are those of all owners, on one clock.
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
				t.Errorf("two owners at one time: %+v and %+v", a, b)
			}
		}
	}
	t.Logf("%d tenures", len(ts.list))
}

// Leaders die, again and again, under 200 holders: 150 that keep their keys, and 50 that
// hand 25 keys to and fro.
func TestNoHolderNoticesThatLeadersAreKilled(t *testing.T) {
	const perClient = 10
	keepers, pairs := testsize.Pick(150, 30), testsize.Pick(25, 5)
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
					t.Errorf("%s: %v", change.Lease.Key(), change.Fence)
				}
			},
		})
	}
	ts := &tenures{clock: lease.NewSystemClock()}
	var kept []*holder.Lease
	for i := range keepers {
		l, err := newHolder(i).Acquire(c.within(), fmt.Sprintf("kept/%d", i))
		if err != nil {
			t.Fatal(err)
		}
		kept = append(kept, l)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var contenders sync.WaitGroup
	for i := range 2 * pairs {
		h := newHolder(keepers + i)
		contenders.Go(func() { takeTurns(ctx, t, h, fmt.Sprintf("shared/%d", i/2), ts) })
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
			t.Errorf("%s at %d: %v", l.Key(), l.Epoch(), err)
		}
	}
}

// takeTurns holds key for a while, again and again.
func takeTurns(ctx context.Context, t *testing.T, h *holder.Holder, key string, ts *tenures) {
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
			t.Errorf("%s: %v", key, err)
		}
	}
}

// killLeaders kills whoever leads, two seconds after the last one was replaced.
func killLeaders(c *cluster, times int) {
	c.T.Helper()
	for range times {
		leader := c.Leader()
		c.Signal(leader, syscall.SIGKILL)
		began := time.Now()
		c.Restart(leader)
		c.Leader()
		c.T.Logf("n%d was killed; answered again after %v", leader+1, time.Since(began).Round(time.Millisecond))
		select {
		case <-time.After(2 * time.Second):
		case <-c.T.Context().Done():
		}
	}
}

// The cluster clock stands still while nobody leads, so the store has the lease longer
// than its holder thinks: Run takes it up again, under the same epoch, though the outage
// was longer than a ttl.
func TestRunTakesItsLeaseUpAgainAfterAnOutageLongerThanATTL(t *testing.T) {
	c := startCluster(t)
	const ttl, margin = 12 * time.Second, 8 * time.Second
	h := c.holder(c.Dial(), holder.Config{Owner: "r1", TTL: ttl, Margin: margin})
	runs := 0
	err := h.Run(c.within(), "k", func(ctx context.Context, l *holder.Lease) error {
		if err := l.Check(); err != nil || l.Epoch() != 1 {
			t.Errorf("run %d begins at epoch %d: %v", runs, l.Epoch(), err)
		}
		if runs++; runs == 2 {
			return nil
		}
		down := c.majority()
		for _, node := range down {
			c.Signal(node, syscall.SIGKILL)
		}
		over := time.After(ttl + time.Second)
		<-ctx.Done()
		<-over
		for _, node := range down {
			c.Restart(node)
		}
		return context.Cause(ctx)
	}, holder.WithReacquire())
	if err != nil || runs != 2 {
		t.Errorf("%d runs, %v", runs, err)
	}
	if got := c.history("k"); got != "r1:1" {
		t.Errorf("history: %s", got)
	}
}

// What is given back in a batch goes to those who wait, like any release, and what cannot be
// given back is said within the caller's time.
func TestShutdownHandsAllOverAndSaysWhatItCannot(t *testing.T) {
	c := startCluster(t)
	const keys = 1200
	first := c.holder(c.Dial(), holder.Config{Owner: "first", TTL: time.Minute})
	acquired := make(chan error, keys)
	for i := range keys {
		go func() {
			_, err := first.Acquire(c.within(), fmt.Sprintf("k%d", i))
			acquired <- err
		}()
	}
	for range keys {
		if err := <-acquired; err != nil {
			t.Fatal(err)
		}
	}
	next := c.holder(c.Dial(), holder.Config{Owner: "next", TTL: time.Minute})
	const waiting = 20
	granted := make(chan error, waiting)
	for i := range waiting {
		go func() {
			inLine := make(chan struct{})
			var once sync.Once
			waiting := holder.WithWaitObserver(func(lease.HeldError) { once.Do(func() { close(inLine) }) })
			go func() { <-inLine; granted <- nil }()
			_, err := next.Await(c.within(), fmt.Sprintf("k%d", i), waiting)
			granted <- err
		}()
	}
	for range waiting { // all are in line
		if err := <-granted; err != nil {
			t.Fatal(err)
		}
	}
	before := first.Stats().Requests
	if err := first.Shutdown(c.within()); err != nil {
		t.Fatal(err)
	}
	if n := first.Stats().Requests - before; n > 10 {
		t.Errorf("%d requests", n)
	}
	for range waiting {
		if err := <-granted; err != nil {
			t.Error(err)
		}
	}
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
	left, ok := errors.AsType[*holder.NotReleasedError](next.Shutdown(ctx))
	if !ok || len(left.Leases) != waiting {
		t.Errorf("got %v", left)
	}
	if took := time.Since(began); took > patience/2 {
		t.Errorf("it took %v", took)
	}
}
