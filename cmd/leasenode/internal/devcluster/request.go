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
	reply, err := c.request(ctx, startRequest{id: id})
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

// add starts an additional node and waits until it is pending.
func (c *cluster) add(ctx context.Context) (startReply, error) {
	reply, err := c.request(ctx, startRequest{addsNode: true})
	if err != nil {
		return reply, err
	}
	return reply, c.awaitReadyNode(ctx, reply)
}

// request has the goroutine of [cluster.watch] start a node.
func (c *cluster) request(ctx context.Context, request startRequest) (startReply, error) {
	reply := make(chan startReply, 1)
	request.reply = reply
	select {
	case c.requests <- request:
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
		state, status := c.probe(ctx, r.node.ID, probeClients{node: nodeClient, cluster: clusterClient})
		switch state {
		case nodeHealthy:
			return nil
		case nodePending:
			return c.checkPending(r, status)
		case nodeStarting:
			lastQuorumAt = time.Now()
		case nodeWithoutQuorum:
			if time.Since(lastQuorumAt) > quorumTimeout {
				return c.noQuorum(r, status)
			}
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

// startupState is how far a started node has come.
type startupState int

const (
	nodeStarting      startupState = iota
	nodeWithoutQuorum              // it reports that too many voters are down
	nodePending
	nodeHealthy
)

// probeClients are connected to the started node alone, and to all nodes.
type probeClients struct{ node, cluster Client }

// probe returns the state of the node id, and the status that shows it.
func (c *cluster) probe(ctx context.Context, id string, clients probeClients) (startupState, client.Status) {
	status, err := queryStatus(ctx, clients.node)
	if err == nil {
		return stateOfMember(status, id), status
	}

	// A node that is not a member has no status, so ask the others.
	status, err = queryStatus(ctx, clients.cluster)
	if err != nil || !isPending(status, id) || c.leaderIsUnaware(ctx, status, id) {
		return nodeStarting, status
	}
	return nodePending, status
}

func stateOfMember(status client.Status, id string) startupState {
	voters, down := votersDown(status)
	switch {
	case isHealthy(status, id):
		return nodeHealthy
	case voters-len(down) > voters/2:
		return nodeStarting
	default:
		return nodeWithoutQuorum
	}
}

// leaderIsUnaware reports whether there is a leader that does not confirm that id is pending. A follower can learn
// of the node first, but "member add" fails until the leader has.
func (c *cluster) leaderIsUnaware(ctx context.Context, status client.Status, id string) bool {
	i := slices.IndexFunc(status.Members, func(m client.Member) bool {
		return m.ID == status.Leader && m.APIAddr != ""
	})
	if i < 0 {
		return false
	}
	leader, err := c.cfg.Dial([]string{status.Members[i].APIAddr})
	if err != nil {
		return true
	}
	defer func() { _ = leader.Close() }()
	status, err = queryStatus(ctx, leader)
	return err != nil || !isPending(status, id)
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
func (c *cluster) noQuorum(r *nodeRun, status client.Status) error {
	voters, down := votersDown(status)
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
