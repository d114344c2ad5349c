package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

const waitTimeout = clustertest.Timeout

const nodes = 3

// cluster is a multi-process cluster and a client.
type cluster struct {
	*clustertest.Cluster
	client *client.Client
}

// startCluster starts three nodes and waits until they are ready.
func startCluster(t *testing.T) *cluster {
	t.Helper()
	c := clustertest.Start(t, binaries.Leasenode(t), nodes)
	return &cluster{c, c.Dial()}
}

// holder returns a holder with that client, closed at the end of the test.
func (c *cluster) holder(client *client.Client, config holder.Config) *holder.Holder {
	c.T.Helper()
	h, err := holder.New(client, config)
	require.NoError(c.T, err)
	c.T.Cleanup(h.Close)
	return h
}

func (c *cluster) timeoutContext() context.Context {
	ctx, cancel := context.WithTimeout(c.T.Context(), waitTimeout)
	c.T.Cleanup(cancel)
	return ctx
}

// history returns the grants of key: "owner:epoch owner:epoch".
func (c *cluster) history(key string) string {
	c.T.Helper()
	page, err := c.client.History(c.timeoutContext(), lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
	require.NoError(c.T, err)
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

// quorum returns the leader and one follower.
func (c *cluster) quorum() []int {
	c.T.Helper()
	leader := c.Leader()
	return []int{leader, (leader + 1) % nodes}
}
