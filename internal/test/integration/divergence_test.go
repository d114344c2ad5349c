package integration_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// monitorOften shortens the rounds of the nodes' checks. Call it before they start.
func (c *cluster) monitorOften() {
	inner := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		deps.MonitorInterval = 50 * time.Millisecond
	}
}

func TestTieStopsGrantsButNoNodeUntilAThirdBreaksIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	o := observe(c, nil)
	c.monitorOften()
	_, transport, diverged := tamper(c)
	third, correct := (diverged+1)%3, (diverged+2)%3
	c.Stop(third)
	transport.arm(func(data []byte) []byte { return bytes.Replace(data, []byte("owner"), []byte("thief"), 1) })
	c.acquire("k")
	for i, other := range map[int]int{correct: diverged, diverged: correct} {
		id := c.Peers[i].ID
		c.eventually(id+" reports the tie", func(context.Context) bool {
			if err := c.Node(i).Err(); err != nil {
				t.Fatalf("a tie stopped %s: %v", id, err)
			}
			return strings.Contains(o.logs[id].String(), "no quorum agrees") && o.count(t, id, "leasenode_digest_mismatches_total", c.Peers[other].ID) > 0
		})
	}
	client := c.dial()
	c.eventually("the status shows the dispute and both digests", func(ctx context.Context) bool {
		s, err := client.Status(ctx)
		return err == nil && !s.Members[correct].Healthy && strings.HasPrefix(s.Members[correct].Problem, "state disputed") && len(s.Digests) == 2
	})
	c.eventually("the leader rejects an acquire", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond) // the client retries until then
		defer cancel()
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "during", Owner: "owner", TTL: time.Hour})
		if err == nil {
			t.Fatal("a key was granted during the tie")
		}
		return errors.Is(err, lease.ErrUnavailable) && strings.Contains(err.Error(), "not confirmed by a quorum")
	})

	c.Start(third)
	if err := c.stopped(diverged); node.ExitCode(err) != node.ExitDiverged || !strings.Contains(err.Error(), "member replace "+c.Peers[diverged].ID) {
		t.Errorf("the diverged node stopped with: %v", err)
	}
	c.Stop(diverged)
	c.acquire("after")
	for _, i := range []int{correct, third} {
		if err := c.Node(i).Err(); err != nil {
			t.Errorf("a correct node stopped: %v", err)
		}
	}
}
