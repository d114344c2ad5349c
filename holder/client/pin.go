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

// pin binds a client to one cluster, because the epochs of another would be unrelated. Each request names the
// pinned cluster's ID, and a node of another cluster rejects it with a WrongClusterError. The pin also handles
// two events:
//
//   - A restore. A cluster that is restored from a backup gets a new ID, and says in its rejection that it is
//     the "successor" of the old one. The pin then moves to it.
//   - A rollback, in which the cluster keeps its ID but loses state, and could repeat epochs. Responses carry
//     the index of the last log entry that the leader has applied. If that decreases, all lease operations fail
//     until a restore.
//
// It is safe for concurrent use.
type pin struct {
	mu          sync.Mutex
	state       pinState
	replacedIDs []string // previous IDs, to which the client never returns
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
	return slices.Contains(p.replacedIDs, id)
}

func (p *pin) validate() error {
	if id := p.current().id; id != "" {
		return lease.ValidateClusterID(id)
	}
	return nil
}

// noIndex stands for the applied index of a response that has none.
const noIndex = 0

// errRestored means that a successor rejected the request, and that the client has followed it.
var errRestored = wire.Unsent(status.Error(codes.Unavailable, "the cluster was replaced by a restore"))

// receive checks the response to one attempt, and updates the pin. atSend is the pin's state when the request
// was sent. id and index are the cluster ID and the applied index in the response, or "" and [noIndex] if it
// has none.
//
// It returns the error for the attempt: normally grpcErr, but a retryable error if the response must not be
// used.
func (p *pin) receive(atSend pinState, id string, index uint64, grpcErr error) error {
	wrongErr := wrongCluster(grpcErr)
	p.mu.Lock()
	defer p.mu.Unlock()
	state := &p.state
	if state.id == "" {
		state.id = id
	}

	fromSuccessor := wrongErr != nil && wrongErr.Successor && wrongErr.Expected == state.id
	if fromSuccessor && !slices.Contains(p.replacedIDs, wrongErr.Actual) {
		p.replacedIDs = append(p.replacedIDs, state.id)
		*state = pinState{id: wrongErr.Actual}
	}

	switch {
	case wrongErr != nil && wrongErr.Actual == state.id && atSend.id != state.id:
		// The request named the old cluster, and the pin has moved since. A retry will name the new one.
		return errRestored
	case wrongErr != nil, id == "": // the response says nothing about the pinned cluster
	case id != state.id:
		// Another cluster has responded, for example to a request from before the pin was set. It may have
		// applied the request, so this counts as a lost response.
		reason := &lease.WrongClusterError{Expected: state.id, Actual: id}
		return status.Errorf(codes.Unavailable, "response discarded: %v", reason)
	case index > noIndex && index < atSend.index && state.rolledBack == nil:
		// Concurrent responses arrive in any order, so index 8 after index 9 proves nothing. It proves a
		// rollback only if 9 was already known when this request was sent.
		state.rolledBack = &lease.RolledBackError{ClusterID: id, Seen: atSend.index, Index: index}
	default:
		state.index = max(state.index, index)
	}
	return grpcErr
}

// wrongCluster returns the WrongClusterError in grpcErr, or nil.
func wrongCluster(grpcErr error) *lease.WrongClusterError {
	wrongErr, _ := errors.AsType[*lease.WrongClusterError](wire.FromCall(grpcErr, wire.Reads))
	return wrongErr
}

// pinnedConn is a connection that only returns responses of the pinned cluster. All calls of a
// client go through one, so leader hints and members never come from another cluster.
type pinnedConn struct {
	conn  grpc.ClientConnInterface
	conns *conns
}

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
