package integration_test

import (
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"testing"
	"testing/synctest"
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
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		clocks := map[string]*skewedClock{}
		for _, p := range c.Peers {
			clocks[p.ID] = &skewedClock{Clock: c.clock}
		}
		c.configure = func(cfg *node.Config, deps *node.Deps) { deps.Clock = clocks[cfg.ID] }
		c.startAll()
		holderClock := &skewedClock{Clock: c.clock}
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
			if i == 1 { // the second jump comes with a leader change
				c.Stop(c.leader())
				c.leader()
			}
			if err := l.Renew(c.within(time.Minute)); err != nil {
				t.Errorf("Renew() = %v, want nil", err)
			}
			result, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
			require.NoError(t, err)
			assert.EqualValues(t, 1, result.Record.Epoch)
			// The cluster counts from the TTL, and the holder from 80% of it. The lower bounds allow for a slow test.
			if left := result.Remaining; left < 50*time.Minute || left > time.Hour {
				t.Errorf("Get() with clocks %d years off has %v remaining, want 50 to 60 minutes", years, left)
			}
			if left := l.Remaining(); left < 40*time.Minute || left > 48*time.Minute {
				t.Errorf("Remaining() = %v, want 40 to 48 minutes", left)
			}
		}
		checkLeaseExpiresAfterTTL(t, c, client)
		assert.Zero(t, fences.Load(), "times that the holder was fenced")
	})
}

// checkLeaseExpiresAfterTTL lets a second owner wait for a short lease, which must expire, but not early.
func checkLeaseExpiresAfterTTL(t *testing.T, c *cluster, store lease.Store) {
	const short = 3 * time.Second
	start := time.Now()
	_, err := store.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "short", Owner: "r1", TTL: short})
	if lease.CodeOf(err) != lease.CodeLost { // a retry may find that its grant has already expired
		require.NoError(t, err)
	}
	wait := lease.AcquireRequest{Key: "short", Owner: "r2", TTL: time.Hour, Wait: time.Minute}
	next, err := store.Acquire(c.within(2*time.Minute), wait)
	require.NoError(t, err)
	require.GreaterOrEqual(t, next.Record.Epoch, uint64(2), "epoch after the expiry")
	assert.GreaterOrEqual(t, time.Since(start), short, "time until the key was granted again")
}

// The clock is paused, so the renewals do not change the expiry.
func TestHistoryRecordsEveryHolderRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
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
	})
}
