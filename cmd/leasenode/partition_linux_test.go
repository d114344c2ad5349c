package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/node"
)

// clusterAccess is how a process reaches a cluster, and how the test does.
type clusterAccess interface {
	Endpoints() []string
	Client(...client.Option) *client.Client
}

// route is one of several ways to the same node. Closing it partitions the processes that use it, while the node keeps
// running. Their leases then expire on time, so a successor on another route can check that its predecessor has gone.
type route struct {
	*faultynet.Proxy
	nodes *nodetest.Cluster
}

func (r route) Endpoints() []string { return []string{r.Addr()} }

// Client returns a client that reaches the node even after the route is closed.
func (r route) Client(options ...client.Option) *client.Client {
	return r.nodes.Client(nil, options...)
}

// twoRoutes returns two routes to a new node.
func twoRoutes(t *testing.T) (first, second route) {
	t.Helper()
	addrs := porttest.Addrs(t, 3)
	skipUnderRaceDetector(t)
	nodes := nodetest.New(t, 1, func(_ int, cfg *node.Config, _ *node.Deps) {
		// A client would bypass its route if it could reach the address that the node advertises.
		cfg.APIListen, cfg.APIAddr = cfg.APIAddr, addrs[0]
	})
	nodes.StartNodes()
	open := func(addr string) route {
		link := faultynet.NewLink()
		proxy, err := faultynet.Open(faultynet.Config{Listen: addr, Target: nodes.APIs[0], Upstream: link, Downstream: link})
		require.NoError(t, err)
		t.Cleanup(proxy.Close)
		return route{proxy, nodes}
	}
	return open(addrs[1]), open(addrs[2])
}
