package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// WithClusterID pins the client to the cluster with that ID, which [Client.Status] reports. Without
// it, or with an empty ID, the client pins the first cluster that responds. In both cases it follows
// a restore of that cluster.
func WithClusterID(id string) Option { return func(c *conns) { c.pin.state.id = id } }

// pin binds a client to one cluster, because the epochs of another would be unrelated. It moves only to a
// successor: a cluster that was restored from a backup of this one. It also detects a rollback, in which
// the cluster has lost state, by an applied index that decreases. It is safe for concurrent use.
type pin struct {
	mu       sync.Mutex
	state    pinState
	replaced []string // previous IDs, to which the client never returns
}

// pinState is what a client knows about its cluster.
type pinState struct {
	id    string // empty before the first response
	index uint64 // the highest applied index received
	// rolledBack stays set when the index catches up, because the lost grants do not come back.
	rolledBack *lease.RolledBackError
}

func (p *pin) current() pinState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state
}

// hasReplaced reports whether the client has left the cluster id for a successor.
func (p *pin) hasReplaced(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(p.replaced, id)
}

func (p *pin) validate() error {
	if id := p.current().id; id != "" {
		return lease.ValidateClusterID(id)
	}
	return nil
}

// errRestored means that a successor rejected the request, and that the client has followed it.
var errRestored = wire.Unsent(status.Error(codes.Unavailable, "the cluster was replaced by a restore"))

// receive records a response of cluster id to a request that was sent in the state sent. It returns
// the error of the attempt: failed, unless the response must be discarded.
func (p *pin) receive(sent pinState, id string, index uint64, failed error) error {
	wrong := wrongCluster(failed)
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.state
	if s.id == "" {
		s.id = id
	}

	fromSuccessor := wrong != nil && wrong.Successor && wrong.Expected == s.id
	if fromSuccessor && !slices.Contains(p.replaced, wrong.Actual) {
		p.replaced = append(p.replaced, s.id)
		*s = pinState{id: wrong.Actual}
	}

	switch {
	case wrong != nil && wrong.Actual == s.id && sent.id != s.id:
		return errRestored
	case wrong != nil, id == "": // the response says nothing about the pinned cluster
	case id != s.id:
		// The other cluster may have applied the request, so this counts as a lost response.
		reason := &lease.WrongClusterError{Expected: s.id, Actual: id}
		return status.Errorf(codes.Unavailable, "response discarded: %v", reason)
	case index > 0 && index < sent.index && s.rolledBack == nil:
		// Concurrent responses arrive in any order, so only an index from before the request counts.
		s.rolledBack = &lease.RolledBackError{ClusterID: id, Seen: sent.index, Index: index}
	default:
		s.index = max(s.index, index)
	}
	return failed
}

// wrongCluster returns the WrongClusterError in failed, or nil.
func wrongCluster(failed error) *lease.WrongClusterError {
	wrong, _ := errors.AsType[*lease.WrongClusterError](wire.FromCall(failed, wire.Reads))
	return wrong
}

// pinnedConn is a connection that only returns responses of the pinned cluster. All calls of a
// client go through one, so leader hints and members never come from another cluster.
type pinnedConn struct {
	conn  grpc.ClientConnInterface
	conns *conns
}

// rolledBack returns the [*lease.RolledBackError] that prohibits method, or nil. Cluster
// administration stays available for the recovery.
func (c pinnedConn) rolledBack(method string) error {
	err := c.conns.pin.current().rolledBack
	if err != nil && strings.HasPrefix(method, "/"+leasepb.LeaseService_ServiceDesc.ServiceName+"/") {
		return err
	}
	return nil
}

// admit returns an error if method must not be sent. A rollback is reported even if no node
// responds, so that every holder that shares the client fences its leases.
func (c pinnedConn) admit(ctx context.Context, method string) error {
	if c.rolledBack(method) == nil {
		return nil
	}
	c.conns.findSuccessor(ctx)
	return c.rolledBack(method)
}

// findSuccessor sends a health check, which cannot repeat an epoch, to every address. The
// rejection by a restored cluster moves the pin.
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
	sent := c.conns.pin.current()
	cluster := &callstream.ClusterOption{Expected: sent.id}
	err := c.conn.Invoke(ctx, method, request, response, append(options, cluster)...)
	err = c.conns.pin.receive(sent, cluster.Actual, wire.AppliedIndex(response), err)
	return cmp.Or(c.rolledBack(method), err)
}

// NewStream implements [grpc.ClientConnInterface].
func (c pinnedConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if err := c.admit(ctx, method); err != nil {
		return nil, err
	}
	sent := c.conns.pin.current()
	stream, err := c.conn.NewStream(wire.WithClusterID(ctx, sent.id), desc, method, options...)
	if err != nil {
		return nil, err
	}
	return pinnedStream{ClientStream: stream, conn: c, method: method, sent: sent}, nil
}

// pinnedStream checks every message, because the pin can move while the stream is open.
type pinnedStream struct {
	grpc.ClientStream
	conn   pinnedConn
	method string
	sent   pinState
}

// RecvMsg implements [grpc.ClientStream].
func (s pinnedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	header, _ := s.Header() // err has any failure
	err = s.conn.conns.pin.receive(s.sent, wire.ClusterIDOf(header), 0, err)
	return cmp.Or(s.conn.rolledBack(s.method), err)
}
