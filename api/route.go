package api

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file decides where a call of LeaseService runs. Each handler describes its call as a [routedCall], and
// passes it to [route].

// forwardMode selects how a non-leader handles a request that needs the leader.
type forwardMode uint8

const (
	// forwarding sends it to the leader. It is for requests of clients.
	forwarding forwardMode = iota
	// localOnly rejects it. It is for requests forwarded by another node.
	localOnly
)

// leaseServer implements LeaseService.
type leaseServer struct {
	leasepb.UnimplementedLeaseServiceServer
	node Config
	mode forwardMode
	// watches serves watches; nil on the peer port.
	watches    *watch.Server
	leaders    *leaderTracker // nil on the peer port
	authorizer *authorizer    // nil without a policy
	quotas     quotaGuard
	limiters   *admission.FlowLimiters // nil on the peer port
}

// routedCall is a request to serve locally or on the leader.
type routedCall[Request, Response any] struct {
	// operation names the call in errors.
	operation fmt.Stringer
	// effect says whether the call reads (the zero value) or mutates.
	effect wire.Effect
	// consistency applies to reads. Any node serves a stale read.
	consistency lease.Consistency
	request     Request
	// local serves the request on this node.
	local func(ctx context.Context) (Response, error)
	// remote sends the request to another node.
	remote func(leasepb.LeaseServiceClient, context.Context, Request, ...grpc.CallOption) (Response, error)
}

func operationOf(m protocol.Mutation) wire.OperationName {
	return wire.OperationName{Name: m.Op.String(), Key: m.Key}
}

// route serves c locally if it can, and otherwise forwards it to the leader.
//
// If the leader changes meanwhile, it tries again, but only after UNAVAILABLE, which means that the call had
// no effect: it is a read, or was never sent. A mutation that was sent may have been applied. Its retry could be
// rejected, for example for overload, and the client would wrongly conclude that nothing has happened.
func route[Request, Response any](
	ctx context.Context,
	s *leaseServer,
	c routedCall[Request, Response],
) (Response, error) {
	for {
		response, err := routeOnce(ctx, s, c)
		retry := errors.Is(err, errLeaderChanged) && lease.CodeOf(err) == lease.CodeUnavailable
		if !retry {
			return response, err
		}
	}
}

// routeOnce makes one attempt to serve or forward c.
func routeOnce[Request, Response any](
	ctx context.Context,
	s *leaseServer,
	c routedCall[Request, Response],
) (Response, error) {
	var none Response
	if err := ctx.Err(); err != nil {
		return none, fmt.Errorf("%s: canceled before it started: %w (%w)", c.operation, lease.ErrUnavailable, err)
	}

	local := c.consistency == lease.Stale || s.node.Backend().IsLeader()
	leader := leaderView{id: s.node.Backend().Leader().ID}
	if !local && s.mode == forwarding {
		leader = s.leaders.await(ctx) // during an election, this waits for the winner
	}

	// If this node has just been elected, IsLeader is false until it has committed the first entry of its term. It
	// takes the call anyway, because waiting for that commit is faster than a rejection and a retry.
	if local || leader.id == s.node.ID {
		response, err := c.local(ctx)
		if err != nil {
			return none, annotate(c.operation, c.effect, err)
		}
		return response, nil
	}

	switch {
	case leader.id == "":
		return none, fmt.Errorf("%s: %w: %w", c.operation, s.node.noLeaderReason(), lease.ErrUnavailable)
	case s.mode == localOnly:
		return none, fmt.Errorf("%s: node %q is not the leader: %w", c.operation, s.node.ID, lease.ErrUnavailable)
	}
	return forward(ctx, s, c, leader)
}

// noLeaderReason explains why this node has no leader.
func (n Config) noLeaderReason() error {
	why := fmt.Errorf("node %q has no leader", n.ID)
	if missing := n.Backend().MissingPeers(); len(missing) > 0 {
		why = fmt.Errorf("%w: node %q is waiting for %s", wire.ErrUninitialized, n.ID, strings.Join(missing, ", "))
	} else if n.Backend().ClusterID() == "" && len(n.Backend().Members()) > 0 {
		why = fmt.Errorf(`%w: node %q is waiting for "leasenode init", or for a restore if it replaces a lost cluster`,
			wire.ErrUninitialized, n.ID)
	}
	for _, mismatch := range n.Backend().Mismatches() {
		why = fmt.Errorf("%w; %s", why, mismatch)
	}
	return why
}

// annotate prepares err for the client. A definite rejection already describes its request, and stays as it is.
// Other errors get the name of the operation. An error without a code becomes OUTCOME_UNKNOWN for a mutation,
// and UNAVAILABLE for a read.
func annotate(operation fmt.Stringer, effect wire.Effect, err error) error {
	// A read may write the current time to the log (see [readConsistently]), and that write can have an unknown
	// outcome. The read is still safe to retry.
	if effect == wire.Reads && errors.Is(err, lease.ErrOutcomeUnknown) {
		return fmt.Errorf("%s: the cluster clock may not have advanced: %w", operation, lease.ErrUnavailable)
	}
	switch lease.CodeOf(err) {
	case lease.CodeHeld, lease.CodeLost, lease.CodeSessionLost, lease.CodeInvalid, lease.CodeExhausted,
		lease.CodeNotWaiting, lease.CodeMemberRejected, lease.CodeKeyInUse, lease.CodeRestoring,
		lease.CodeRestoreRejected, lease.CodeInitRejected, lease.CodeNotSupported:
		return err
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown:
		return fmt.Errorf("%s: %w", operation, err)
	}

	if effect == wire.Mutates {
		return fmt.Errorf("%s: %w (%w)", operation, lease.ErrOutcomeUnknown, err)
	}
	return fmt.Errorf("%s: %w (%w)", operation, lease.ErrUnavailable, err)
}
