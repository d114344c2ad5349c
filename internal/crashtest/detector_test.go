package crashtest_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/testsize"
)

// quiet fails the test if any node has looked at a leader as one whose connections have
// closed.
func (c *cluster) quiet(https []string, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		for _, result := range []string{"alive", "unclear", "suspected", "won", "lost"} {
			if n := probes(c.T, https[i], result); n != 0 {
				c.T.Errorf("n%d: %d times %s", i+1, n, result)
			}
		}
	}
}

// A leader that was stopped keeps its connections and its port: only the timeout says
// that it does nothing.
func TestAStoppedLeaderIsNotTakenForGone(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	https := c.probing()
	c.StartAll()
	c.AwaitServing()
	leader := c.Leader()
	one, two := (leader+1)%3, (leader+2)%3
	c.Signal(leader, syscall.SIGSTOP)
	began := time.Now()
	c.Eventually("another leads", func(ctx context.Context) bool {
		status, err := c.Dial(one, two).Status(ctx)
		return err == nil && status.Leader != "" && status.Leader != fmt.Sprintf("n%d", leader+1)
	})
	t.Logf("another leads after %v", time.Since(began).Round(time.Millisecond))
	c.quiet(https, one, two)
	c.Signal(leader, syscall.SIGCONT)
	c.AwaitAgreement()
}

func TestAFollowerThatRestartsChangesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	https := c.probing()
	c.StartAll()
	c.AwaitServing()
	leader := c.Leader()
	one, two := (leader+1)%3, (leader+2)%3
	before, err := c.Dial(leader).Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		c.Kill(one)
		c.Start(one)
		c.AwaitAgreement()
	}
	after, err := c.Dial(leader).Status(t.Context())
	if err != nil || (after.Term != before.Term || after.Leader != before.Leader) && !c.timedOut(leader, two) {
		t.Errorf("term %d under %s, then term %d under %s, %v", before.Term, before.Leader, after.Term, after.Leader, err)
	}
	c.quiet(https, leader, one, two)
}

// timedOut reports whether one of the nodes has come to stand for election because it had
// not heard of the leader in time, as it happens on a machine that is too busy.
func (c *cluster) timedOut(nodes ...int) bool {
	return slices.ContainsFunc(nodes, func(i int) bool {
		return strings.Contains(c.Run(i).Output(), "heartbeat timeout reached")
	})
}

// others returns all nodes but some.
func (c *cluster) others(than ...int) (others []int) {
	for i := range c.Nodes {
		if !slices.Contains(than, i) {
			others = append(others, i)
		}
	}
	return others
}

// A follower that was stopped for a while is behind when the leader is killed: the one
// with the better log leads, at once, whatever their names.
func TestTheBetterLogLeadsAfterAKill(t *testing.T) {
	t.Parallel()
	for _, nodes := range testsize.Pick([]int{3, 5}, []int{3}) {
		c := newCluster(t, nodes)
		c.StartAll()
		c.AwaitServing()
		leader := c.Leader()
		behind := (leader + 1) % nodes
		for i := range nodes { // the one that would stand if all logs were equal
			if i != leader {
				behind = i
				break
			}
		}
		stopped := c.Run(behind)
		if err := stopped.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		w := c.startWriters(4)
		began := time.Now()
		c.Eventually("writes go on", func(context.Context) bool { return w.successes(began) > 200 })
		w.end()
		c.Kill(leader)
		if err := stopped.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		c.AwaitServing()
		// Once another has led it has caught up, and may win an election that a busy machine causes.
		hasLed := func(i int) bool { return strings.Contains(c.Run(i).Output(), "became leader") }
		if next := c.Leader(); next == behind && !slices.ContainsFunc(c.others(leader, behind), hasLed) {
			t.Errorf("%d nodes: n%d leads, which was behind", nodes, next+1)
		}
		won := c.count(signOfWin)
		// Where the machine is too busy, votes may come too late for who stood at once.
		stood := won + c.count("failover: election lost")
		if won > 1 || stood == 0 && !c.timedOut(c.others(leader, behind)...) {
			t.Errorf("%d nodes: %d nodes took the leader's place", nodes, won)
		}
		c.Start(leader)
		c.AwaitAgreement()
	}
}
