package integration_test

import (
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/node"
)

// skewedClock has a wall time with an adjustable offset.
type skewedClock struct {
	lease.Clock
	years atomic.Int64
}

func (m *skewedClock) Wall() time.Time { return m.Clock.Wall().AddDate(int(m.years.Load()), 0, 0) }

// The wall clocks of the nodes and the holder jump by a year in both directions, across a leader
// change.
func TestHolderIgnoresWallClockJumpsOnRealNodes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	clocks := map[string]*skewedClock{}
	for _, p := range c.Peers {
		clocks[p.ID] = &skewedClock{Clock: c.clock}
	}
	c.configure = func(cfg *node.Config, deps *node.Deps) { deps.Clock = clocks[cfg.ID] }
	c.startAll()
	holderClock := &skewedClock{Clock: holder.NewClock()}
	client := c.dial()
	var fences atomic.Int64
	h, err := holder.New(client, holder.Config{Owner: "r1", TTL: time.Hour, Clock: holderClock, OnChange: func(change holder.Change) {
		if change.State == holder.StateFenced || change.State == holder.StateLost {
			fences.Add(1)
		}
	}})
	require.NoError(t, err)
	defer h.Close()
	l, err := h.Acquire(c.within(time.Minute), "k")
	require.NoError(t, err)
	for i, years := range []int64{1, -1} {
		clocks[c.Peers[0].ID].years.Store(years)
		clocks[c.Peers[1].ID].years.Store(-years)
		holderClock.years.Store(years)
		if i == 1 {
			c.Stop(c.leader())
			c.leader()
		}
		if err := l.Renew(c.within(time.Minute)); err != nil {
			t.Errorf("Renew() = %v, want nil", err)
		}
		result, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
		if err != nil || result.Record.Epoch != 1 || result.Remaining < 50*time.Minute || result.Remaining > time.Hour {
			t.Errorf("Get() with clocks %d years off = %+v, %v, want epoch 1 and 50 to 60 minutes remaining", years, result, err)
		}
		if left := l.Remaining(); left < 40*time.Minute || left > 48*time.Minute {
			t.Errorf("Remaining() = %v, want 40 to 48 minutes", left)
		}
	}
	const short = 3 * time.Second
	start := time.Now()
	if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "short", Owner: "r1", TTL: short}); err != nil && lease.CodeOf(err) != lease.CodeLost {
		t.Fatal(err)
	}
	next, err := client.Acquire(c.within(2*time.Minute), lease.AcquireRequest{Key: "short", Owner: "r2", TTL: time.Hour, Wait: time.Minute})
	if err != nil || next.Record.Epoch < 2 {
		t.Fatalf("Acquire() after expiry = %v, %v, want the next epoch", next, err)
	}
	if took := time.Since(start); took < short {
		t.Errorf("the key was granted after %v, before it expired", took)
	}
	if fences.Load() != 0 {
		t.Errorf("fenced %d times, want 0", fences.Load())
	}
}

// The clock is paused, so the renewals do not change the expiry.
func TestHistoryRecordsEveryHolderRequest(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.pauseClock()
	c.startAll()
	store := c.dial()
	clock := leasetest.NewManualClock(time.Time{})
	for renewals := 2; renewals <= 3; renewals++ {
		key := fmt.Sprint("renewed ", renewals)
		h, err := holder.New(store, holder.Config{Owner: "o", TTL: 10 * time.Second, Clock: clock})
		require.NoError(t, err)
		l, err := h.Acquire(c.within(time.Minute), key)
		require.NoError(t, err)
		for range renewals {
			assert.NoError(t, l.Renew(c.within(time.Minute)))
		}
		assert.NoError(t, l.Release(c.within(time.Minute)))
		if err := l.Renew(c.within(time.Minute)); !errors.As(err, new(*lease.FencedError)) {
			t.Errorf("Renew() after Release() = %v, want a FencedError", err)
		}
		h.Close()
		page, err := store.History(c.within(time.Minute), lease.HistoryRequest{Key: key})
		require.NoError(t, err)
		got := ""
		for _, e := range page.Entries {
			got += " " + e.Op.String()
		}
		// A renewal that timed out is retried, and appears twice.
		if !regexp.MustCompile(fmt.Sprintf("^ acquire( renew){%d,} release$", renewals)).MatchString(got) {
			t.Errorf("history%s, want an acquire, %d renewals and a release", got, renewals)
		}
	}
}
