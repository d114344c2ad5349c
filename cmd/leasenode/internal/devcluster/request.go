package devcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/client"
)

// restart has the goroutine of watch restart a node, and waits until the node is healthy.
func (c *cluster) restart(ctx context.Context, id string) (startReply, error) {
	if id == "" {
		return startReply{}, errors.New("no node is named")
	}
	reply, err := c.request(ctx, id)
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

// add has the goroutine of watch start one more node, and waits until it has asked to join.
func (c *cluster) add(ctx context.Context) (startReply, error) {
	reply, err := c.request(ctx, "")
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

func (c *cluster) request(ctx context.Context, id string) (startReply, error) {
	reply := make(chan startReply, 1)
	select {
	case c.requests <- startRequest{id, reply}:
	case <-ctx.Done():
		return startReply{}, context.Cause(ctx)
	}
	select {
	case r := <-reply:
		return r, r.err
	case <-ctx.Done():
		return startReply{}, context.Cause(ctx)
	}
}

// awaitReadyNode waits until the node that was started is healthy, or asks to join and is no
// member. It gives up early if too many other nodes are down.
func (c *cluster) awaitReadyNode(ctx context.Context, started startReply) error {
	r := started.run
	ctx, cancel := context.WithTimeoutCause(ctx, restartTimeout, fmt.Errorf("%s runs, but is not healthy after %v; see %s", r, restartTimeout, r.node.Log))
	defer cancel()
	own, err := c.cfg.Dial([]string{r.node.APIAddr})
	if err != nil {
		return err
	}
	defer func() { _ = own.Close() }()
	all, err := c.cfg.Dial(started.endpoints)
	if err != nil {
		return err
	}
	defer func() { _ = all.Close() }()
	hadMajority := time.Now() // or it was not known
	for {
		status, err := askStatus(ctx, own)
		if err == nil && isHealthy(status, r.node.ID) {
			return nil
		}
		if err != nil { // it may not be a member
			if seen, err := askStatus(ctx, all); err == nil && isPending(seen, r.node.ID) && c.leaderKnows(ctx, seen, r.node.ID) {
				return c.checkPending(r, seen)
			}
		}
		voters, down := votersDown(status)
		if err != nil || len(down) < (voters+1)/2 {
			hadMajority = time.Now()
		}
		if time.Since(hadMajority) > majorityTimeout {
			return c.noMajority(r, voters, down)
		}
		select {
		case <-r.Done():
			return fmt.Errorf("%s exited at once: %s", r, r.ExitReason())
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(statusPause):
		}
	}
}

// leaderKnows reports whether the leader in status, if it has one that answers, knows that id asks
// to join. Until then it cannot add that node, whatever a follower knows.
func (c *cluster) leaderKnows(ctx context.Context, status client.Status, id string) bool {
	i := slices.IndexFunc(status.Members, func(m client.Member) bool { return m.ID == status.Leader && m.APIAddr != "" })
	if i < 0 {
		return true
	}
	leader, err := c.cfg.Dial([]string{status.Members[i].APIAddr})
	if err != nil {
		return false
	}
	defer func() { _ = leader.Close() }()
	status, err = askStatus(ctx, leader)
	return err == nil && isPending(status, id)
}

// checkPending returns an error if the pending node of r has the name of a member: its data
// was deleted.
func (c *cluster) checkPending(r *run, status client.Status) error {
	if !slices.ContainsFunc(status.Members, func(m client.Member) bool { return m.ID == r.node.ID }) {
		return nil
	}
	return fmt.Errorf("%s runs, but has lost its data, so it is not the member %s: to let it in, %s",
		r, r.node.ID, c.cfg.CommandLine("member", "replace", r.node.ID))
}

// noMajority is the error for a node that runs without a majority.
func (c *cluster) noMajority(r *run, voters int, down []string) error {
	words := append([]string{"dev", "restart", r.node.ID}, down...)
	return fmt.Errorf("%s runs, but only %d of %d nodes do, which is not a majority: nothing can be granted; restart others too: %s",
		r, voters-len(down), voters, c.cfg.CommandLine(append(words, "--data-dir", c.cfg.Plan.Dir)...))
}

func isPending(status client.Status, id string) bool {
	return slices.ContainsFunc(status.Pending, func(m client.Member) bool { return m.ID == id })
}

// roleOf returns the role of a node that is a member or pending.
func roleOf(status client.Status, id string) string {
	for _, m := range status.Members {
		if m.ID == id && (m.Healthy || !isPending(status, id)) { // else it is to replace that member
			return m.Role
		}
	}
	return "pending"
}

func isHealthy(status client.Status, id string) bool {
	return slices.ContainsFunc(status.Members, func(m client.Member) bool { return m.ID == id && m.Healthy })
}

// votersDown returns how many members vote, and the ids of those that did not answer.
func votersDown(status client.Status) (voters int, down []string) {
	for _, m := range status.Members {
		if m.Role == "learner" {
			continue
		}
		voters++
		if !m.Healthy && m.APIAddr == "" { // only those that answer have an address
			down = append(down, m.ID)
		}
	}
	return voters, down
}
