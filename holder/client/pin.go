package client

import (
	"errors"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/internal/protocol"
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
		return protocol.ValidateClusterID(id)
	}
	return nil
}

// stamp is what a response says about the cluster that has sent it.
type stamp struct {
	clusterID string
	index     uint64 // the last log entry that the leader has applied
}

// hasCluster is false if, for example, no node was reached.
func (s stamp) hasCluster() bool { return s.clusterID != "" }

// hasIndex is false for errors and for the messages of a stream.
func (s stamp) hasIndex() bool { return s.index != 0 }

// errRestored means that a successor rejected the request, and that the client has followed it.
var errRestored = wire.Unsent(status.Error(codes.Unavailable, "the cluster was replaced by a restore"))

// receive checks the response to one attempt, and updates the pin. atSend is the pin's state when the request
// was sent.
//
// It returns the error for the attempt: normally grpcErr, but a retryable error if the response must not be
// used.
func (p *pin) receive(atSend pinState, got stamp, grpcErr error) error {
	wrongErr := wrongCluster(grpcErr)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state.id == "" { // pin the first cluster that responds
		p.state.id = got.clusterID
	}

	switch {
	case wrongErr != nil:
		p.followSuccessorLocked(wrongErr)
		if p.hasMovedToLocked(wrongErr.Actual, atSend) {
			return errRestored // a retry will name the new cluster
		}
		return grpcErr
	case !got.hasCluster():
		return grpcErr
	case got.clusterID != p.state.id:
		// Another cluster has responded, for example to a request from before the pin was set. It may have
		// applied the request, so this counts as a lost response.
		reason := &lease.WrongClusterError{Expected: p.state.id, Actual: got.clusterID}
		return status.Errorf(codes.Unavailable, "response discarded: %v", reason)
	default:
		p.state.observeIndex(atSend, got)
		return grpcErr
	}
}

// followSuccessorLocked moves the pin to the cluster that has sent rejection, if that is a restore of the pinned one.
func (p *pin) followSuccessorLocked(rejection *lease.WrongClusterError) {
	requested, responder := rejection.Expected, rejection.Actual
	replacesPinned := rejection.Successor && requested == p.state.id
	if replacesPinned && !slices.Contains(p.replacedIDs, responder) {
		p.replacedIDs = append(p.replacedIDs, p.state.id)
		p.state = pinState{id: responder}
	}
}

// hasMovedToLocked reports whether any request, perhaps a concurrent one, has moved the pin to id since atSend.
func (p *pin) hasMovedToLocked(id string, atSend pinState) bool {
	return p.state.id == id && atSend.id != id
}

// observeIndex records the applied index in a response of the pinned cluster, and detects a rollback.
//
// Concurrent responses arrive in any order, so index 8 after index 9 proves nothing. It proves a rollback only if 9
// was already known when the request was sent.
func (s *pinState) observeIndex(atSend pinState, got stamp) {
	decreased := got.hasIndex() && got.index < atSend.index
	if decreased && s.rolledBack == nil {
		s.rolledBack = &lease.RolledBackError{ClusterID: s.id, Seen: atSend.index, Index: got.index}
		return
	}
	s.index = max(s.index, got.index)
}

// wrongCluster returns the WrongClusterError in grpcErr, or nil.
func wrongCluster(grpcErr error) *lease.WrongClusterError {
	wrongErr, _ := errors.AsType[*lease.WrongClusterError](wire.FromCall(grpcErr, wire.Reads))
	return wrongErr
}
