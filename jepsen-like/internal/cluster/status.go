package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file has the requests that the harness itself sends to the nodes: to find the leader, to wait until
// they serve, and to initialize the cluster.

const (
	// requestTimeout limits one request. It is short because a leader lookup delays the schedule.
	requestTimeout = time.Second
	// probeKey is read to test readiness. It is never acquired.
	probeKey = "probe"
)

// Leader implements [faults.Target]. It returns the leader that the most nodes report within a
// second.
func (c *Cluster) Leader(ctx context.Context) (node int, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reported := make([]string, len(c.members)) // the leader according to each node, or ""
	var requests sync.WaitGroup
	for i, m := range c.members {
		if p := m.running(); p != nil && !p.paused {
			requests.Go(func() { reported[i] = queryLeader(ctx, m.api) })
		}
	}

	requests.Wait()
	votes := map[string]int{}
	leader := ""
	for _, id := range reported {
		if id == "" {
			continue
		}
		votes[id]++
		if votes[id] > votes[leader] {
			leader = id
		}
	}

	node = slices.Index(c.Names(), leader)
	if node < 0 {
		return 0, false
	}
	return node, true
}

// queryLeader returns the name of the leader according to the node at addr, or "". The response to any read
// names the leader. It uses a stale read, which a node serves from its own state even without a quorum.
func queryLeader(ctx context.Context, addr string) string {
	options := append(callstream.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	conn, err := grpc.NewClient(addr, options...)
	if err != nil {
		return ""
	}
	defer conn.Close()
	req := wire.GetToProto(lease.GetRequest{Key: probeKey, Consistency: lease.Stale})
	resp, err := leasepb.NewLeaseServiceClient(conn).Get(ctx, req)
	if err != nil {
		return ""
	}
	return resp.GetLeader().GetId()
}

// Ready waits until every node serves a linearizable read. It fails if ctx is done or a node exits.
func (c *Cluster) Ready(ctx context.Context) error {
	errs := make([]error, len(c.members))
	var waiting sync.WaitGroup
	for i, m := range c.members {
		waiting.Go(func() { errs[i] = c.readyOne(ctx, m) })
	}
	waiting.Wait()
	return errors.Join(errs...)
}

// readyOne retries a read through m's proxy until it succeeds, ctx ends or m exits.
func (c *Cluster) readyOne(ctx context.Context, m *member) error {
	client, err := client.Dial([]string{c.Endpoints()[m.index]}, client.WithFixedEndpoints())
	if err != nil {
		return err
	}
	defer client.Close()
	p := m.latestProcess()
	err = proccluster.Cluster{p.Process}.Await(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if _, err := client.Get(ctx, lease.GetRequest{Key: probeKey}); err != nil {
			return fmt.Errorf("%s is not ready: %w", m.id, err)
		}
		return nil
	})
	if !p.Running() {
		// Wait until the exit is recorded, so that the caller sees its event and can restart the node.
		<-p.exited
	}
	return err
}

// initTimeout is how long the nodes may take to start on a busy machine.
const initTimeout = 90 * time.Second

// initialize performs "leasenode init". If a node has exited, it returns nil, because [Cluster.Ready] will
// report that exit.
func (c *Cluster) initialize(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, initTimeout)
	defer cancel()
	var processes proccluster.Cluster
	for _, m := range c.members {
		processes = append(processes, m.latestProcess().Process)
	}
	operator, err := client.Dial(c.Direct(), client.WithFixedEndpoints())
	if err != nil {
		return err
	}
	defer operator.Close()
	err = processes.Init(ctx, operator)
	if processes.Exited() != nil {
		return nil
	}
	return err
}
