package integration_test

import (
	"context"
	"net"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
)

// relay is a server between clients and a node, which passes on what both say, or lies.
type relay struct {
	leasepb.UnimplementedLeaseServiceServer
	node leasepb.LeaseServiceClient
	// acquire and renew take the place of what the node is asked; nil for the truth.
	acquire func(context.Context, leasepb.LeaseServiceClient, *leasepb.AcquireRequest) (*leasepb.AcquireResponse, error)
	renew   func(context.Context, leasepb.LeaseServiceClient, *leasepb.RenewRequest) (*leasepb.RenewResponse, error)
}

// relayed returns a client that reaches node 0 through r.
func (c *cluster) relayed(r relay) *client.Client {
	c.t.Helper()
	r.node = leasepb.NewLeaseServiceClient(c.raw(0))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	server := grpc.NewServer()
	leasepb.RegisterLeaseServiceServer(server, r)
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	c.t.Cleanup(func() {
		server.Stop()
		if err := <-served; err != nil {
			c.t.Error(err)
		}
	})
	relayed, err := nodetest.Dial([]string{listener.Addr().String()}, client.WithFixedEndpoints())
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = relayed.Close() })
	return relayed
}

func (r relay) Acquire(ctx context.Context, req *leasepb.AcquireRequest) (*leasepb.AcquireResponse, error) {
	if r.acquire != nil {
		return r.acquire(ctx, r.node, req)
	}
	return r.node.Acquire(ctx, req)
}

func (r relay) Renew(ctx context.Context, req *leasepb.RenewRequest) (*leasepb.RenewResponse, error) {
	if r.renew != nil {
		return r.renew(ctx, r.node, req)
	}
	return r.node.Renew(ctx, req)
}

func (r relay) Release(ctx context.Context, req *leasepb.ReleaseRequest) (*leasepb.ReleaseResponse, error) {
	return r.node.Release(ctx, req)
}

func (r relay) Forget(ctx context.Context, req *leasepb.ForgetRequest) (*leasepb.ForgetResponse, error) {
	return r.node.Forget(ctx, req)
}

func (r relay) Get(ctx context.Context, req *leasepb.GetRequest) (*leasepb.GetResponse, error) {
	return r.node.Get(ctx, req)
}

// evictHolder is a store without compare-and-set: whoever acquires a key takes it from its owner.
func evictHolder(ctx context.Context, node leasepb.LeaseServiceClient, req *leasepb.AcquireRequest) (*leasepb.AcquireResponse, error) {
	held, err := node.Get(ctx, &leasepb.GetRequest{Key: req.GetKey()})
	if err != nil {
		return nil, err
	}
	if r := held.GetResult().GetRecord(); held.GetResult().GetRemainingMs() > 0 {
		if _, err := node.Release(ctx, &leasepb.ReleaseRequest{Key: r.GetKey(), Owner: r.GetOwner(), Epoch: r.GetEpoch()}); err != nil {
			return nil, err
		}
	}
	return node.Acquire(ctx, req)
}

// constantEpoch is a store whose epoch is no fencing token.
func constantEpoch(ctx context.Context, node leasepb.LeaseServiceClient, req *leasepb.AcquireRequest) (*leasepb.AcquireResponse, error) {
	response, err := node.Acquire(ctx, req)
	if err == nil {
		response.Result.Record.Epoch = 1
	}
	return response, err
}

// renewForAnyone is a store that does not check who renews.
func renewForAnyone(ctx context.Context, node leasepb.LeaseServiceClient, req *leasepb.RenewRequest) (*leasepb.RenewResponse, error) {
	held, err := node.Get(ctx, &leasepb.GetRequest{Key: req.GetKey()})
	if err != nil {
		return nil, err
	}
	req.Owner, req.Epoch = held.GetResult().GetRecord().GetOwner(), held.GetResult().GetRecord().GetEpoch()
	return node.Renew(ctx, req)
}
