package client

import (
	"cmp"
	"context"
	"strings"
	"sync"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// pinnedConn is a connection that only returns responses of the pinned cluster. All calls of a
// client go through one, so leader hints and members never come from another cluster.
type pinnedConn struct {
	conn  grpc.ClientConnInterface
	conns *conns
}

// pinned wraps conn so that it accepts responses only from this client's cluster.
func (c *conns) pinned(conn grpc.ClientConnInterface) pinnedConn { return pinnedConn{conn, c} }

// rollbackError returns the [*lease.RolledBackError] that prohibits method, or nil. Cluster
// administration stays available for the recovery.
func (c pinnedConn) rollbackError(method string) error {
	err := c.conns.pin.current().rolledBack
	if err != nil && strings.HasPrefix(method, "/"+leasepb.LeaseService_ServiceDesc.ServiceName+"/") {
		return err
	}
	return nil
}

// admit returns an error if method must not be sent because of a rollback. It first checks whether the cluster
// has been restored since, which clears the rollback. If no node responds, the rollback is still reported, so
// that every holder that shares the client fences its leases.
func (c pinnedConn) admit(ctx context.Context, method string) error {
	if c.rollbackError(method) == nil {
		return nil
	}
	c.conns.findSuccessor(ctx)
	return c.rollbackError(method)
}

// findSuccessor looks for a restored cluster by sending a health check, which is harmless after a rollback, to
// every address. It has no result: a successor rejects the check, and [pin.receive] then moves the pin.
func (c *conns) findSuccessor(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, c.hedges.delay(ctx, slowHedgeDelay)) // leaves time for the attempt itself
	defer cancel()
	var checks sync.WaitGroup
	for _, addr := range c.addresses() {
		if conn, err := c.longConn(addr); err == nil {
			checks.Go(func() {
				defer c.releaseLongConn(conn)
				probe(ctx, c.pinned(conn))
			})
		}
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
	atSend := c.conns.pin.current()
	cluster := &callstream.ClusterOption{Expected: atSend.id}
	err := c.conn.Invoke(ctx, method, request, response, append(options, cluster)...)
	err = c.conns.pin.receive(atSend, cluster.Actual, wire.AppliedIndex(response), err)
	return cmp.Or(c.rollbackError(method), err)
}

// NewStream implements [grpc.ClientConnInterface].
func (c pinnedConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if err := c.admit(ctx, method); err != nil {
		return nil, err
	}
	atSend := c.conns.pin.current()
	stream, err := c.conn.NewStream(wire.WithClusterID(ctx, atSend.id), desc, method, options...)
	if err != nil {
		return nil, err
	}
	return pinnedStream{ClientStream: stream, conn: c, method: method, atSend: atSend}, nil
}

// pinnedStream checks every message, because the pin can move while the stream is open.
type pinnedStream struct {
	grpc.ClientStream
	conn   pinnedConn
	method string
	atSend pinState
}

// RecvMsg implements [grpc.ClientStream].
func (s pinnedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	header, _ := s.Header() // err has any failure
	err = s.conn.conns.pin.receive(s.atSend, wire.ClusterIDOf(header), noIndex, err)
	return cmp.Or(s.conn.rollbackError(s.method), err)
}
