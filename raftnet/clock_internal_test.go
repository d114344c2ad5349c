package raftnet

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// The gaps between two readings range from a nanosecond to months, and a term lasts for years. The cluster clock must
// count each gap exactly, but only a tick of a pause, and never more than its source has counted.
func TestClusterClockFollowsItsSourceAtEveryScale(t *testing.T) {
	for _, tick := range []time.Duration{time.Millisecond, time.Second, 1000 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(tick), 0))
			source := &slowableClock{}
			running := newRunningClock(source, tick)
			term := leadership{base: 1<<62 + 1, anchor: running.Monotonic()}
			want := term.base
			for range 1000 {
				gap := time.Duration(random.Int64N(1 << random.IntN(54)))
				if random.IntN(10) == 0 {
					gap = tick + maxTickDelay + time.Duration(random.IntN(2))
				}
				time.Sleep(gap)
				step := gap >> (random.IntN(2) * random.IntN(40)) // the source may lag, as in a migration of a VM
				source.now += step
				if gap > tick+maxTickDelay {
					step = min(step, tick)
				}
				want = want.Add(step)
				require.Equal(t, want, term.reading(running.Monotonic()), "tick %v, gap %v", tick, gap)
			}
		})
	}
}

type slowableClock struct {
	lease.Clock
	now time.Duration
}

func (c *slowableClock) Monotonic() time.Duration { return c.now }
