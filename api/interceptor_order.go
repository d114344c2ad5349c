package api

import (
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
)

// This file fixes the order of the stages through which a call passes. A "flow" is all the traffic of one client, and
// a "page" is one response of a listing.

// interceptors holds the interceptor chains of a server.
type interceptors struct {
	call   grpc.UnaryServerInterceptor  // for each of the small calls that a CallStreamService stream carries
	unary  grpc.UnaryServerInterceptor  // for a unary RPC; it begins with the stages of call
	stream grpc.StreamServerInterceptor // for a streaming RPC as a whole
}

// publicInterceptors returns the stages of a call on the API port, outermost first. Before them,
// [unaryMethod.serve] authenticates a unary call and reserves its memory.
func publicInterceptors(
	n Config,
	observe observer,
	quotas quotaGuard,
	limiters *admission.FlowLimiters,
	authorize *authorizer,
) interceptors {
	errs := errorGuard{node: n}
	cluster := clusterGuard{node: n}
	call := chainUnary(
		n.Trace,                 // first, so that the span includes queuing
		observe.unary,           // sees the status that the client gets
		errs.status,             // converts the errors of all later stages
		cluster.unary,           // a call for another cluster costs no quota
		n.Calls.LimitNewWaiters, // before the quota, so that a rejected waiter is not charged
		quotas.unary,            // rejects before a call is queued
		limiters.Unary,          // queues the call if its client has too many in progress
		authorize.unary,         // after queuing, so that the current policy applies
		defaultDeadline,         // limits the next stage and the handler
		n.reserveResponse,       // last, so that queued calls hold no response capacity
	)

	return interceptors{
		call: call,
		unary: chainUnary(
			call,
			countResponses, // a call stream counts its own replies
			budgetPages,    // gets the response first, and encodes a page, which countResponses then skips
		),
		stream: chainStream(
			n.authenticateStream(), // sets the flow, or records that authentication has failed
			observe.stream,         // sees the status that the client gets
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // rejects an unauthenticated stream, and limits messages
		),
	}
}

// peerInterceptors is [publicInterceptors] for the peer port. The forwarding node has already counted
// and authorized a call, and peers are trusted to read their responses.
func peerInterceptors(n Config, limiters *admission.FlowLimiters) interceptors {
	errs := errorGuard{node: n}
	cluster := clusterGuard{node: n}
	audit := forwardedAudit{n.Logger.Named("audit")}
	call := chainUnary(
		n.Trace,                 // first, so that the span includes queuing
		errs.status,             // converts the errors of all later stages
		cluster.unary,           // a call for another cluster is not queued
		n.Calls.LimitNewWaiters, // rejects before a call is queued
		limiters.Unary,          // queues a flow's calls from all followers together
		audit.unary,             // logs only calls that reach the handler
		defaultDeadline,         // limits the handler
	)
	return interceptors{
		call:  call,
		unary: call,
		stream: chainStream(
			n.authenticateStream(), // sets the forwarded flow
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // limits messages
		),
	}
}
