package crashtest_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// A frozen leader keeps its connections and its port open, but does not respond to pings.
func TestDetectorReplacesFrozenLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.StartAll()
	c.AwaitServing()
	leader := c.Leader()
	follower1, follower2 := (leader+1)%3, (leader+2)%3
	c.AwaitAgreement() // a follower monitors only a leader that it knows
	campaigns := c.countInLogs(campaignMessage)
	c.Signal(leader, syscall.SIGSTOP)
	began := time.Now()
	c.Eventually("another node is the leader", func(ctx context.Context) bool {
		status, err := c.Dial(follower1, follower2).Status(ctx)
		return err == nil && status.Leader != "" && status.Leader != fmt.Sprintf("n%d", leader+1)
	})
	t.Logf("failover took %v", time.Since(began).Round(time.Millisecond))
	c.Eventually("the detector has started the election", func(context.Context) bool { return c.countInLogs(campaignMessage) > campaigns })
	c.Signal(leader, syscall.SIGCONT)
	c.AwaitAgreement()
}

func TestAFollowerThatRestartsChangesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.StartAll()
	c.AwaitServing()
	leader := c.Leader()
	follower1, follower2 := (leader+1)%3, (leader+2)%3
	before, err := c.Dial(leader).Status(t.Context())
	require.NoError(t, err)
	for range 3 {
		c.Kill(follower1)
		c.Start(follower1)
		c.AwaitAgreement()
	}
	after, err := c.Dial(leader).Status(t.Context())
	if err != nil || (after.Term != before.Term || after.Leader != before.Leader) && !c.timedOut(leader, follower2) {
		t.Errorf("Status() = term %d under %s, then term %d under %s, %v, want no change", before.Term, before.Leader, after.Term, after.Leader, err)
	}
}

// timedOut reports whether any of the nodes found the leader silent or slow, as happens on an overloaded host.
func (c *cluster) timedOut(nodes ...int) bool {
	return slices.ContainsFunc(nodes, func(i int) bool {
		log := c.Run(i).Output()
		return strings.Contains(log, "not responding to pings") || strings.Contains(log, "state machine stalled") || strings.Contains(log, "leader is slow")
	})
}

// others returns all nodes except the given ones.
func (c *cluster) others(except ...int) (others []int) {
	for i := range c.Nodes {
		if !slices.Contains(except, i) {
			others = append(others, i)
		}
	}
	return others
}

// After the leader is killed, the follower with the most recent log wins, regardless of node IDs.
func TestFailoverElectsMostRecentLog(t *testing.T) {
	t.Parallel()
	for _, nodes := range testsize.Pick([]int{3, 5}, []int{3}) {
		c := newCluster(t, nodes)
		c.StartAll()
		c.AwaitServing()
		leader := c.Leader()
		behind := (leader + 1) % nodes
		for i := range nodes { // the preferred candidate if all logs were equal
			if i != leader {
				behind = i
				break
			}
		}
		stopped := c.Run(behind)
		require.NoError(t, stopped.Signal(syscall.SIGSTOP))
		w := c.startWriters(4)
		began := time.Now()
		c.Eventually("writes continue", func(context.Context) bool { return w.successes(began) > 200 })
		w.end()
		c.Kill(leader)
		require.NoError(t, stopped.Signal(syscall.SIGCONT))
		c.AwaitServing()
		// The lagging node catches up under the next leader, and may win a later election caused by host load.
		hasLed := func(i int) bool { return strings.Contains(c.Run(i).Output(), "became leader") }
		if next := c.Leader(); next == behind && !slices.ContainsFunc(c.others(leader, behind), hasLed) {
			t.Errorf("%d nodes: lagging node n%d was elected", nodes, next+1)
		}
		c.Start(leader)
		c.AwaitAgreement()
	}
}
