package devcluster

import (
	"context"
	"fmt"
)

// quorumText describes how many nodes are running, whether they form a quorum, and how to restart
// the others.
func (c *cluster) quorumText(ctx context.Context) string {
	members := c.members(ctx)
	var down []string
	var running, voters int // both count only voters
	for _, n := range c.nodes {
		votes, member := members[n.ID]
		if members == nil { // no node has responded, so assume that all are voters
			votes, member = true, true
		}
		runs := c.current[n.ID].Running()
		if !runs && member {
			down = append(down, n.ID)
		}
		if votes {
			voters++
		}
		if votes && runs {
			running++
		}
	}

	text := fmt.Sprintf("%d of %d nodes are running, the cluster is still available", running, voters)
	if running <= voters/2 {
		text = fmt.Sprintf("%d of %d nodes are running, no quorum: no leases are granted", running, voters)
	}
	words := append([]string{"dev", "restart"}, down...)
	return text + "; to restart the rest: " + c.cfg.CommandLine(append(words, "--data-dir", c.cfg.Plan.Dir)...)
}

// members maps each member to whether it votes. It returns nil if no node responds.
func (c *cluster) members(ctx context.Context) map[string]bool {
	conn, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return nil
	}
	defer func() { _ = conn.Close() }()
	status, err := queryStatus(ctx, conn)
	if err != nil {
		return nil
	}
	votes := map[string]bool{}
	for _, m := range status.Members {
		votes[m.ID] = m.Role != "learner"
	}
	return votes
}
