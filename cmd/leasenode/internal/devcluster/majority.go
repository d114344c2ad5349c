package devcluster

import (
	"context"
	"fmt"
)

// majorityText says how many nodes run, whether they are a majority, and how to restart the
// others.
func (c *cluster) majorityText(ctx context.Context) string {
	members := c.members(ctx)
	var down []string
	running, all := 0, 0
	for _, n := range c.nodes {
		votes, member := members[n.ID]
		if members == nil {
			votes, member = true, true
		}
		runs := c.current[n.ID].Running()
		if !runs && member {
			down = append(down, n.ID)
		}
		if votes {
			all++
		}
		if votes && runs {
			running++
		}
	}
	text := fmt.Sprintf("%d of %d nodes run, the cluster still serves", running, all)
	if running <= all/2 {
		text = fmt.Sprintf("%d of %d nodes run, which is not a majority: nothing can be granted", running, all)
	}
	words := append([]string{"dev", "restart"}, down...)
	return text + "; to restart the rest: " + c.cfg.CommandLine(append(words, "--data-dir", c.cfg.Plan.Dir)...)
}

// members returns for each member whether it votes; nil if no node tells.
func (c *cluster) members(ctx context.Context) map[string]bool {
	asked, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return nil
	}
	defer func() { _ = asked.Close() }()
	status, err := askStatus(ctx, asked)
	if err != nil {
		return nil
	}
	votes := map[string]bool{}
	for _, m := range status.Members {
		votes[m.ID] = m.Role != "learner"
	}
	return votes
}
