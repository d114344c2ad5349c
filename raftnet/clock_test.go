package raftnet_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// pausingClock simulates a paused process: it blocks its readers until it reaches resumeAt. raft has its own timers, so
// the leader stays the leader.
type pausingClock struct {
	lease.Clock
	resumeAt atomic.Int64
}

func (c *pausingClock) Monotonic() time.Duration {
	time.Sleep(time.Duration(c.resumeAt.Load()) - c.Clock.Monotonic())
	return c.Clock.Monotonic()
}

// The leader is paused for 15 s, in which nobody can renew. That time must not count against a lease of 10 s, which
// therefore expires only after the pause.
func TestClusterClockOmitsAPauseOfTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, pause = 10 * time.Second, 15 * time.Second
		clock := &pausingClock{Clock: lease.NewSystemClock()}
		c := openClusterWith(t, 3, func(config *raftnet.Config) { config.Clock = clock })
		defer c.close()
		l := c.leader()
		_, err := l.do(acquire("k", "a", ttl))
		require.NoError(t, err)
		term := l.Term()
		clock.resumeAt.Store(int64(clock.Monotonic() + pause))
		time.Sleep(pause)

		_, err = l.do(acquire("k", "b", ttl))
		require.Equal(t, lease.CodeHeld, lease.CodeOf(err), "after the pause")
		time.Sleep(ttl)
		_, err = l.do(acquire("k", "b", ttl))
		require.NoError(t, err, "one TTL later")
		require.Equal(t, term, l.Term(), "term")
	})
}

// A leader that merely appends no entries is not paused, so its reading of the cluster clock must keep advancing.
func TestClusterClockRunsWhileIdleOrUnableToCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		wantRuns := func(while string) {
			before, _ := l.Reading()
			time.Sleep(time.Minute)
			after, _ := l.Reading()
			require.Equal(t, time.Minute, after.Sub(before), while)
		}
		wantRuns("without leases")
		_, err := l.do(acquire("k", "a", time.Hour))
		require.NoError(t, err)
		resume := l.log.hang()
		defer resume()
		wantRuns("while the disk hangs")
	})
}
