package devcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/client"
)

// This file serves "dev restart" and "dev add", on the goroutine of the request's connection. The processes belong
// to another goroutine, [cluster.watch], so that one starts the node. The slow part, waiting for the node, happens
// here.
//
// A node with data becomes a healthy member again. A node without data becomes "pending": the cluster knows of it,
// and waits for the user to run "member add" or "member replace".

// restart restarts a node and waits until it is healthy.
func (c *cluster) restart(ctx context.Context, id string) (startReply, error) {
	if id == "" {
		return startReply{}, errors.New("missing node ID")
	}
	reply, err := c.request(ctx, id)
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

// add starts an additional node and waits until it is pending.
func (c *cluster) add(ctx context.Context) (startReply, error) {
	reply, err := c.request(ctx, "")
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

// request has the goroutine of [cluster.watch] restart a node, or add one if id is empty.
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

// awaitReadyNode polls until the started node is healthy or pending. A node cannot become healthy while the
// cluster has no quorum, so if that lasts for quorumTimeout, it gives up early and says which nodes to restart.
func (c *cluster) awaitReadyNode(ctx context.Context, started startReply) error {
	r := started.run
	tooSlow := fmt.Errorf("%s is running but not healthy after %v; see %s", r, restartTimeout, r.node.Log)
	ctx, cancel := context.WithTimeoutCause(ctx, restartTimeout, tooSlow)
	defer cancel()
	nodeClient, err := c.cfg.Dial([]string{r.node.APIAddr})
	if err != nil {
		return err
	}
	defer func() { _ = nodeClient.Close() }()

	clusterClient, err := c.cfg.Dial(started.endpoints)
	if err != nil {
		return err
	}
	defer func() { _ = clusterClient.Close() }()
	lastQuorumAt := time.Now()

	for {
		status, err := queryStatus(ctx, nodeClient)
		if err == nil && isHealthy(status, r.node.ID) {
			return nil
		}
		if err != nil { // a node that is not a member has no status, so ask the others
			clusterStatus, err := queryStatus(ctx, clusterClient)
			if err == nil && isPending(clusterStatus, r.node.ID) && c.leaderKnows(ctx, clusterStatus, r.node.ID) {
				return c.checkPending(r, clusterStatus)
			}
		}

		voters, down := votersDown(status)
		mostAreUp := voters-len(down) > voters/2
		if err != nil || mostAreUp { // without a status, assume that there is a quorum
			lastQuorumAt = time.Now()
		}
		if time.Since(lastQuorumAt) > quorumTimeout {
			return c.noQuorum(r, voters, down)
		}

		select {
		case <-r.Done():
			return fmt.Errorf("%s exited during startup: %s", r, r.ExitReason())
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(statusInterval):
		}
	}
}

// leaderKnows reports whether the leader lists id as pending. A follower can learn of the node first, but "member
// add" fails until the leader has. If status has no reachable leader, there is nobody to wait for, and it returns
// true.
func (c *cluster) leaderKnows(ctx context.Context, status client.Status, id string) bool {
	i := slices.IndexFunc(status.Members, func(m client.Member) bool {
		return m.ID == status.Leader && m.APIAddr != ""
	})
	if i < 0 {
		return true
	}
	leader, err := c.cfg.Dial([]string{status.Members[i].APIAddr})
	if err != nil {
		return false
	}
	defer func() { _ = leader.Close() }()
	status, err = queryStatus(ctx, leader)
	return err == nil && isPending(status, id)
}

// checkPending fails if a pending node has the ID of a member, which means that it lost its data.
func (c *cluster) checkPending(r *nodeRun, status client.Status) error {
	if !slices.ContainsFunc(status.Members, func(m client.Member) bool { return m.ID == r.node.ID }) {
		return nil
	}
	return fmt.Errorf("%s is running but has lost its data; to replace member %s, run: %s",
		r, r.node.ID, c.cfg.CommandLine("member", "replace", r.node.ID))
}

// noQuorum returns the error for a node that started without a quorum.
func (c *cluster) noQuorum(r *nodeRun, voters int, down []string) error {
	words := append([]string{"dev", "restart", r.node.ID}, down...)
	return fmt.Errorf("%s started, but only %d of %d nodes are running, no quorum; restart the others too: %s",
		r, voters-len(down), voters, c.cfg.CommandLine(append(words, "--data-dir", c.cfg.Plan.Dir)...))
}

func isPending(status client.Status, id string) bool {
	return slices.ContainsFunc(status.Pending, func(m client.Member) bool { return m.ID == id })
}

// roleOf returns the role of a node that is a member or pending. A node that has lost its data is listed twice, as
// an unhealthy member and as pending. It counts as pending.
func roleOf(status client.Status, id string) string {
	for _, m := range status.Members {
		if m.ID == id && (m.Healthy || !isPending(status, id)) {
			return m.Role
		}
	}
	return "pending"
}

func isHealthy(status client.Status, id string) bool {
	return slices.ContainsFunc(status.Members, func(m client.Member) bool { return m.ID == id && m.Healthy })
}

// votersDown returns the number of voters and the IDs of the unreachable ones.
func votersDown(status client.Status) (voters int, down []string) {
	for _, m := range status.Members {
		if m.Role == "learner" {
			continue
		}
		voters++
		if !m.Healthy && m.APIAddr == "" { // only reachable members have an address
			down = append(down, m.ID)
		}
	}
	return voters, down
}
