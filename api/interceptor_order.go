package api

import (
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
)

// This file fixes the order of the stages through which a call passes. A call arrives in one of three ways:
//
//   - On a "call stream" (CallStreamService), a gRPC stream that carries many small calls to save overhead.
//   - As an ordinary unary RPC.
//   - As a streaming RPC, such as a watch.
//
// Most stages keep one client from using up the node. The limits apply to a "flow": all the requests of one
// authenticated identity or, without authentication, of one address.

// interceptors holds the interceptor chains of a server.
type interceptors struct {
	call   grpc.UnaryServerInterceptor  // for each call on a call stream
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
		n.Trace,                 // starts the span; first, so that the span includes queuing
		observe.unary,           // records the status that the client gets
		noteHolder,              // lets the connection go first in an overload
		errs.status,             // converts the errors of all later stages to gRPC statuses
		cluster.unary,           // rejects a call that is meant for another cluster, before it costs quota
		n.Calls.LimitNewWaiters, // rejects a new wait for a key if the flow is short of memory, before it costs quota
		quotas.unary,            // rejects a call that exceeds its quota, before it is queued
		limiters.Unary,          // queues the call if its flow has too many in progress
		authorize.unary,         // checks permissions; after queuing, so that the current policy applies
		defaultDeadline,         // limits the time of the next stage and the handler
		n.reserveResponse,       // reserves memory for a large response; last, so that queued calls hold none
	)

	return interceptors{
		call: call,
		unary: chainUnary(
			call,
			// These two limit the memory of responses that the client has not read. A call stream does that itself.
			countResponses, // for ordinary responses
			budgetPages,    // for the pages of listings; it encodes them, so countResponses skips them
		),
		stream: chainStream(
			n.authenticateStream(), // finds the client's flow, or records that authentication has failed
			observe.stream,         // sees the status that the client gets
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // rejects an unauthenticated stream, and limits messages
		),
	}
}

// peerInterceptors is [publicInterceptors] for the peer port, where the leader receives the calls that followers
// forward. It has fewer stages, because the follower has already counted and authorized the call, and because peers are
// trusted to read their responses.
func peerInterceptors(n Config, limiters *admission.FlowLimiters) interceptors {
	errs := errorGuard{node: n}
	cluster := clusterGuard{node: n}
	audit := forwardedAudit{n.Logger.Named("audit")}
	call := chainUnary(
		n.Trace,                 // first, so that the span includes queuing
		errs.status,             // converts the errors of all later stages
		cluster.unary,           // rejects a call for another cluster, before it is queued
		n.Calls.LimitNewWaiters, // rejects before a call is queued
		limiters.Unary,          // queues a flow's calls from all followers together
		audit.unary,             // logs only calls that reach the handler
		defaultDeadline,         // limits the handler
	)
	return interceptors{
		call:  call,
		unary: call,
		stream: chainStream(
			n.authenticateStream(), // takes over the flow that the follower has named
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // limits messages
		),
	}
}
