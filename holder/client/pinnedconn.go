package client

import (
	"cmp"
	"context"
	"strings"
	"sync"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// pinnedConn is a connection that returns only responses of the one cluster to which the client is bound, or
// "pinned". All calls go through a pinnedConn, so the client never learns a leader or a member from another cluster.
// The client's [pin] has that cluster's ID, and the highest log index seen from it.
//
// If the index decreases, the cluster has lost state (a "rollback"), and could repeat epochs. Lease operations then
// fail until an operator restores the cluster from a backup, and the pin moves to the restored cluster.
type pinnedConn struct {
	conn  grpc.ClientConnInterface
	conns *conns // the client's shared state, including the pin
}

// pinned wraps conn so that it accepts responses only from this client's cluster.
func (c *conns) pinned(conn grpc.ClientConnInterface) pinnedConn { return pinnedConn{conn, c} }

// rollbackError returns the [*lease.RolledBackError] that prohibits method, or nil. Cluster
// administration stays available for the recovery.
func (c pinnedConn) rollbackError(method string) error {
	err := c.conns.pin.current().rolledBack
	if err != nil && isLeaseOperation(method) {
		return err
	}
	return nil
}

func isLeaseOperation(method string) bool {
	return strings.HasPrefix(method, "/"+leasepb.LeaseService_ServiceDesc.ServiceName+"/")
}

// admit returns an error if a rollback prohibits method. It first asks the nodes whether the cluster has been restored
// meanwhile, in which case the call may proceed.
//
// If no node responds, the error is still the rollback, and not "unavailable". Several holders may share the client,
// and each needs that error in order to fence its leases.
func (c pinnedConn) admit(ctx context.Context, method string) error {
	if c.rollbackError(method) == nil {
		return nil
	}
	c.conns.refreshPin(ctx)
	return c.rollbackError(method)
}

// refreshPin sends a health check, which is harmless after a rollback, to every reachable address. It ignores the
// results: each response passes through checkResponse, which moves the pin if the response is from a restored cluster.
func (c *conns) refreshPin(ctx context.Context) {
	usualResponseTime := c.hedges.delay(ctx, slowHedgeDelay)
	ctx, cancel := context.WithTimeout(ctx, usualResponseTime) // leaves time for the caller's own request
	defer cancel()
	var checks sync.WaitGroup
	for _, addr := range c.reachable() {
		checks.Go(func() {
			if !c.budget.Take(ctx, retry.Normal) {
				return
			}
			if u, err := c.useLong(addr, payment{paid: true}); err == nil {
				defer c.release(u)
				probe(ctx, c.pinned(u.via))
			}
		})
	}
	checks.Wait()
}

// Invoke implements [grpc.ClientConnInterface].
func (c pinnedConn) Invoke(
	ctx context.Context, method string, request, response any, options ...grpc.CallOption,
) error {
	if err := c.admit(ctx, method); err != nil {
		return err
	}
	sent := sentRequest{method: method, pin: c.conns.pin.current()}
	cluster := &callstream.ClusterOption{Expected: sent.pin.id} // the call fills in cluster.Actual
	err := c.conn.Invoke(ctx, method, request, response, append(options, cluster)...)
	got := stamp{clusterID: cluster.Actual, index: wire.AppliedIndex(response)}
	return c.checkResponse(sent, got, err)
}

// sentRequest is a request's method, and the state of the pin when it was sent.
type sentRequest struct {
	method string
	pin    pinState
}

// checkResponse updates the pin from got, the cluster ID and log index in a response. It returns an error if the
// response is from another cluster, or if a rollback is known by now. Otherwise it returns grpcErr, which may be nil.
func (c pinnedConn) checkResponse(sent sentRequest, got stamp, grpcErr error) error {
	err := c.conns.pin.receive(sent.pin, got, grpcErr)
	return cmp.Or(c.rollbackError(sent.method), err)
}

// NewStream implements [grpc.ClientConnInterface].
func (c pinnedConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if err := c.admit(ctx, method); err != nil {
		return nil, err
	}
	sent := sentRequest{method: method, pin: c.conns.pin.current()}
	stream, err := c.conn.NewStream(wire.WithClusterID(ctx, sent.pin.id), desc, method, options...)
	if err != nil {
		return nil, err
	}
	return pinnedStream{ClientStream: stream, conn: c, sent: sent}, nil
}

// pinnedStream checks every message, because the pin can move while the stream is open.
type pinnedStream struct {
	grpc.ClientStream
	conn pinnedConn
	sent sentRequest
}

// RecvMsg implements [grpc.ClientStream].
func (s pinnedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	header, _ := s.Header() // err has any failure
	return s.conn.checkResponse(s.sent, stamp{clusterID: wire.ClusterIDOf(header)}, err)
}
