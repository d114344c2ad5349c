package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

const patience = clustertest.Timeout

const nodes = 3

// cluster is a cluster of processes, with a client of it.
type cluster struct {
	*clustertest.Cluster
	client *client.Client
}

// startCluster returns a cluster of three nodes that serves.
func startCluster(t *testing.T) *cluster {
	t.Helper()
	c := clustertest.Start(t, programs.Leasenode(t), nodes)
	return &cluster{c, c.Dial()}
}

// holder returns a holder with that client, closed at the end of the test.
func (c *cluster) holder(client *client.Client, config holder.Config) *holder.Holder {
	c.T.Helper()
	h, err := holder.New(client, config)
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(h.Close)
	return h
}

func (c *cluster) within() context.Context {
	ctx, cancel := context.WithTimeout(c.T.Context(), patience)
	c.T.Cleanup(cancel)
	return ctx
}

// history returns the grants of key: "owner:epoch owner:epoch".
func (c *cluster) history(key string) string {
	c.T.Helper()
	page, err := c.client.History(c.within(), lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
	if err != nil {
		c.T.Fatal(err)
	}
	var grants []string
	for _, entry := range page.Entries {
		if entry.Op == lease.OpAcquire {
			grants = append(grants, fmt.Sprintf("%s:%d", entry.Owner, entry.Epoch))
		}
	}
	return strings.Join(grants, " ")
}

// signalAll sends s to all nodes.
func (c *cluster) signalAll(s syscall.Signal) {
	c.T.Helper()
	for node := range c.Nodes {
		c.Signal(node, s)
	}
}

// majority returns the leader and as many others as a majority needs.
func (c *cluster) majority() []int {
	c.T.Helper()
	leader := c.Leader()
	return []int{leader, (leader + 1) % nodes}
}
