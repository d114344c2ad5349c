package holder_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const (
	ttl     = 10 * time.Second
	margin  = 2 * time.Second
	window  = ttl - margin // how long a lease is held without a renewal
	testKey = "acme/tenant-7"
)

// ttlRange returns TTLs from the smallest to the largest, some of them not round.
func ttlRange() []time.Duration {
	return []time.Duration{lease.MinTTL, 101 * time.Millisecond, 1999 * time.Millisecond, ttl, time.Hour, lease.MaxTTL}
}

// harness is an in-memory store with fault injection. It runs in a synctest bubble, which also
// detects leaked goroutines.
//
// Time in the bubble is virtual, so sleeping costs nothing. Holders use faulty, which wraps memory. A fault's
// DelayBefore delays the request on its way to the store, and DelayAfter delays the response. A delay of an
// hour stands for one that never ends, and the zero Fault removes a fault.
type harness struct {
	t      *testing.T
	clock  *leasetest.ManualClock // the store's
	memory *leasetest.Memory
	faulty *leasetest.Faulty
	clocks []*leasetest.ManualClock // the replicas'
}

// withHarness runs test with manual clocks, which only [harness.advance] moves. Timers fire only
// while the test is blocked.
func withHarness(t *testing.T, test func(t *testing.T, w *harness)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &harness{t: t, clock: leasetest.NewManualClock(time.Now())}
		w.memory = leasetest.NewMemory(w.clock)
		w.faulty = leasetest.NewFaulty(w.memory)
		test(t, w)
	})
}

// withLiveHarness runs test with clocks that follow the bubble's virtual time.
func withLiveHarness(t *testing.T, test func(t *testing.T, w *harness)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &harness{t: t}
		w.memory = leasetest.NewMemory(lease.NewSystemClock())
		w.faulty = leasetest.NewFaulty(w.memory)
		test(t, w)
	})
}

// replicaClock returns the clock of another replica.
func (w *harness) replicaClock() *leasetest.ManualClock {
	clock := leasetest.NewManualClock(time.Now())
	clock.Advance(5 * time.Second) // clocks have unrelated origins
	w.clocks = append(w.clocks, clock)
	return clock
}

// advance waits until all goroutines are blocked, and then advances every clock by d.
func (w *harness) advance(d time.Duration) {
	synctest.Wait()
	w.advanceClocks(d)
}

// advanceClocks advances every clock by d without letting other goroutines run first, as in a process pause.
func (w *harness) advanceClocks(d time.Duration) {
	w.clock.Advance(d)
	for _, clock := range w.clocks {
		clock.Advance(d)
	}
}

// holder returns a holder for owner that is closed when the test ends.
func (w *harness) holder(owner string, clock lease.Clock, change ...func(*holder.Config)) *holder.Holder {
	w.t.Helper()
	return newHolder(w.t, w.faulty, holder.Config{Owner: owner, TTL: ttl, Margin: margin, Clock: clock}, change...)
}

func newHolder(t *testing.T, store lease.Store, config holder.Config, change ...func(*holder.Config)) *holder.Holder {
	t.Helper()
	for _, do := range change {
		do(&config)
	}
	h, err := holder.New(store, config)
	require.NoError(t, err)
	t.Cleanup(h.Close)
	return h
}

// ttlAndMargin configures a holder with another timing than the harness's.
func ttlAndMargin(ttl, margin time.Duration) func(*holder.Config) {
	return func(c *holder.Config) {
		c.TTL = ttl
		c.Margin = margin
	}
}

// hold acquires testKey for owner.
func (w *harness) hold(owner string, clock lease.Clock) *holder.Lease {
	w.t.Helper()
	return acquire(w.t, w.holder(owner, clock), testKey)
}

func acquire(t *testing.T, h *holder.Holder, key string) *holder.Lease {
	t.Helper()
	l, err := h.Acquire(t.Context(), key)
	require.NoError(t, err)
	return l
}

// record reads testKey from the store, bypassing faults.
func (w *harness) record() lease.Result {
	w.t.Helper()
	result, err := w.memory.Get(w.t.Context(), lease.GetRequest{Key: testKey})
	require.NoError(w.t, err)
	return result
}

// history returns the operations on key, such as "acquire:1 renew:1".
func history(t *testing.T, store lease.Store, key string) string {
	t.Helper()
	page, err := store.History(context.WithoutCancel(t.Context()),
		lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
	require.NoError(t, err)
	var ops []string
	for _, entry := range page.Entries {
		ops = append(ops, fmt.Sprintf("%v:%d", entry.Op, entry.Epoch))
	}
	return strings.Join(ops, " ")
}

// recorder collects events. It is safe for concurrent use.
type recorder struct {
	mu    sync.Mutex
	lines []string
}

func (n *recorder) add(line string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lines = append(n.lines, line)
}

func (n *recorder) String() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return strings.Join(n.lines, "; ")
}

// states configures a holder to record each state change.
func (n *recorder) states(c *holder.Config) {
	c.OnChange = func(change holder.Change) { n.add(string(change.State)) }
}

// fence formats a FencedError as "reason, cause", and any other error as its message.
func fence(err error) string {
	if fenced, ok := errors.AsType[*lease.FencedError](err); ok {
		return string(fenced.Reason) + ", " + string(fenced.Cause)
	}
	return fmt.Sprint(err)
}

func wantCode(t *testing.T, what string, err error, code lease.Code) {
	t.Helper()
	if lease.CodeOf(err) != code {
		t.Errorf("%s: got %v, want %s", what, err, code)
	}
}
