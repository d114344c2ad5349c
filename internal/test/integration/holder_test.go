package integration_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// movedWall is a clock whose time of day somebody sets.
type movedWall struct {
	lease.Clock
	years atomic.Int64
}

func (m *movedWall) Wall() time.Time { return m.Clock.Wall().AddDate(int(m.years.Load()), 0, 0) }

// Wall clocks a year ahead and a year behind, under nodes and holder, through a change
// of leaders: the lease stays, and ends when it should.
func TestWallClocksDecideNothingForAHolder(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	clocks := map[string]*movedWall{}
	for _, p := range c.Peers {
		clocks[p.ID] = &movedWall{Clock: c.clock}
	}
	c.change = func(cfg *node.Config, deps *node.Deps) { deps.Clock = clocks[cfg.ID] }
	c.startAll()
	mine := &movedWall{Clock: holder.NewClock()}
	client := c.dial()
	var fences atomic.Int64
	h, err := holder.New(client, holder.Config{Owner: "r1", TTL: time.Hour, Clock: mine, OnChange: func(change holder.Change) {
		if change.State == holder.StateFenced || change.State == holder.StateLost {
			fences.Add(1)
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	l, err := h.Acquire(c.within(time.Minute), "k")
	if err != nil {
		t.Fatal(err)
	}
	for i, years := range []int64{1, -1} {
		clocks[c.Peers[0].ID].years.Store(years)
		clocks[c.Peers[1].ID].years.Store(-years)
		mine.years.Store(years)
		if i == 1 {
			c.Stop(c.leader())
			c.leader()
		}
		if err := l.Renew(c.within(time.Minute)); err != nil {
			t.Errorf("renew: %v", err)
		}
		result, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
		if err != nil || result.Record.Epoch != 1 || result.Remaining < 50*time.Minute || result.Remaining > time.Hour {
			t.Errorf("with clocks %d years off: %+v, %v", years, result, err)
		}
		if left := l.Remaining(); left < 40*time.Minute || left > 48*time.Minute {
			t.Errorf("the holder has %v left", left)
		}
	}
	const short = 3 * time.Second
	start := time.Now()
	if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "short", Owner: "r1", TTL: short}); err != nil && lease.CodeOf(err) != lease.CodeLost {
		t.Fatal(err)
	}
	next, err := client.Acquire(c.within(2*time.Minute), lease.AcquireRequest{Key: "short", Owner: "r2", TTL: time.Hour, Wait: time.Minute})
	if err != nil || next.Record.Epoch < 2 {
		t.Fatalf("the next: %v, %v", next, err)
	}
	if took := time.Since(start); took < short {
		t.Errorf("the next waited only %v", took)
	}
	if fences.Load() != 0 {
		t.Errorf("fenced %d times", fences.Load())
	}
}
