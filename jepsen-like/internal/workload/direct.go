package workload

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Direct is a [Store] that calls one node and never retries. It is safe for concurrent use, and
// returns the errors of [lease.Store].
type Direct struct {
	conn    *grpc.ClientConn
	service leasepb.LeaseServiceClient
}

var (
	_ Store = (*Direct)(nil)
	_ Admin = (*Direct)(nil)
)

// NewDirect returns a store for the node at addr (host:port). It connects on first use. A nil dial
// selects the default dialer.
func NewDirect(addr string, dial func(ctx context.Context, addr string) (net.Conn, error)) (*Direct, error) {
	options := append(callstream.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                10 * time.Second,
			Timeout:             3 * time.Second,
			PermitWithoutStream: true,
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  20 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   200 * time.Millisecond,
			},
			MinConnectTimeout: time.Second,
		}),
	)
	if dial != nil {
		options = append(options, grpc.WithContextDialer(dial))
	}

	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		return nil, fmt.Errorf("dial %q: %w", addr, err)
	}
	return &Direct{conn: conn, service: leasepb.NewLeaseServiceClient(conn)}, nil
}

// Close closes the connection.
func (d *Direct) Close() error { return d.conn.Close() }

// Acquire implements [Store].
func (d *Direct) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	p, err := wire.AcquireToProto(req)
	if err != nil {
		return lease.Result{}, err
	}
	resp, err := d.service.Acquire(ctx, p)
	return outcome(resp, err, wire.Mutates)
}

// Renew implements [Store].
func (d *Direct) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	p, err := wire.RenewToProto(req)
	if err != nil {
		return lease.Result{}, err
	}
	resp, err := d.service.Renew(ctx, p)
	return outcome(resp, err, wire.Mutates)
}

// Release implements [Store].
func (d *Direct) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	resp, err := d.service.Release(ctx, wire.ReleaseToProto(req))
	return outcome(resp, err, wire.Mutates)
}

// Forget implements [Store].
func (d *Direct) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	resp, err := d.service.Forget(ctx, wire.ForgetToProto(req))
	return outcome(resp, err, wire.Mutates)
}

// Evict implements [Admin].
func (d *Direct) Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error) {
	resp, err := d.service.Evict(ctx, wire.EvictToProto(req))
	return outcome(resp, err, wire.Mutates)
}

// Retire implements [Admin].
func (d *Direct) Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	resp, err := d.service.Retire(ctx, wire.RetireToProto(req))
	if err != nil {
		return nil, wire.FromCall(err, wire.Mutates)
	}
	return wire.OutcomesFromProto(resp, len(req.Keys))
}

// Get implements [Store].
func (d *Direct) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	resp, err := d.service.Get(ctx, wire.GetToProto(req))
	return outcome(resp, err, wire.Reads)
}

// outcome converts a gRPC response or error. effect says whether the call was a mutation: if the response to
// one is lost or cannot be decoded, it may still have been applied.
func outcome(resp *leasepb.Result, err error, effect wire.Effect) (lease.Result, error) {
	if err != nil {
		return lease.Result{}, wire.FromCall(err, effect)
	}
	result, err := wire.ResultFromProto(resp)
	if err != nil && effect == wire.Mutates {
		return lease.Result{}, fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
	}
	return result, err
}
