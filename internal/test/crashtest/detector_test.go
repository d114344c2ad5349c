package crashtest_test

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"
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
