package raftnet_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// As in a rolling update: one follower comes back, and the other one goes. The outages differ,
// so that they end at different points of raft's pause.
func TestAFollowerThatIsBackGetsEntriesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 3)
		defer c.close()
		leader := c.leader()
		followers := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == leader })
		c.isolate(followers[0])
		for i, outage := range []time.Duration{3 * time.Second, 15 * time.Second, 26 * time.Second} {
			time.Sleep(outage)
			c.heal()
			time.Sleep(1500 * time.Millisecond) // it answers heartbeats again
			c.isolate(followers[(i+1)%2])
			began := time.Now()
			if _, err := leader.do(acquire(outage.String(), "o", time.Second)); err != nil || time.Since(began) > 100*time.Millisecond {
				t.Errorf("after an outage of %v, a write took %v of simulated time: %v", outage, time.Since(began), err)
			}
		}
		c.heal()
	})
}
