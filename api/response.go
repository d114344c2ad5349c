package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file applies the response budget, which limits the memory of responses that clients have not read. See
// [sendbudget.ResponseBudget]. Most responses are small, and are counted only once they exist (countResponses).
// Two kinds can be large, so their calls reserve memory before they run (reserveResponse):
//
//   - The response to a batch has a record for each request.
//   - The response to a session's renewal has a page of detached keys. Those are the keys that have left the
//     session, for example by an eviction, and that the client has not acknowledged yet.
//
// Calls from other nodes, for which [connOf] returns nil, are exempt.

const (
	// defaultResponseBudget holds 13 responses to full batches with 4 KiB of attributes in each
	// record.
	defaultResponseBudget = 64 << 20
	// minCountedBytes is the smallest response that counts against the budget. A connection has at most 1,000
	// calls, so smaller responses add up to less than 1 MiB.
	minCountedBytes = 1 << 10
	// maxUnreservedDetachments is the largest page of detached keys that needs no reservation, so that
	// an ordinary renewal of a session never waits for one.
	maxUnreservedDetachments = 64
	// detachedKeyOverhead covers the encoding of a key, and its string header.
	detachedKeyOverhead = 20
)

// countResponses is an interceptor that counts a response as unread until gRPC has written it to
// the connection.
func countResponses(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	response, err := handle(ctx, req)
	conn := connOf(ctx)
	if err != nil || conn == nil {
		return response, err
	}
	m, ok := response.(proto.Message) // false for a page of a listing, which [budgetPages] has encoded and counted
	if !ok || proto.Size(m) < minCountedBytes {
		return response, nil
	}
	return conn.responses.Message(m)
}

// reserveResponse is an interceptor that delays a batch, or a renewal of a session with many
// detachments, until the connection has capacity for its response. Otherwise a client that does not read
// could pin 5 MiB for each of a thousand batches.
func (n Config) reserveResponse(
	ctx context.Context,
	req any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	conn := connOf(ctx)
	bytes := admission.BatchSize(req) * (maxRecordBytes + recordOverhead) // 0 unless req is a batch
	queueCtx := ctx
	if r, ok := req.(*leasepb.RenewSessionRequest); ok {
		// The response has no results for the releases in r. It has a page of the keys that were detached
		// from the session.
		bytes = n.detachedBytes(r)
		// The flow that has reserved the least is served first. A client reacts to a page of detached keys by
		// renewing them in batches, and its next session renewal would wait behind those. So it queues as a
		// flow of its own. The NUL keeps that name apart from those of real flows.
		queueCtx = flow.With(ctx, flow.Of(ctx)+"\x00sessions")
	}
	if bytes == 0 || conn == nil {
		return handle(ctx, req)
	}

	release, err := conn.responses.Reserve(queueCtx, bytes)
	if err != nil {
		return nil, err
	}
	defer release()
	return handle(ctx, req)
}

// detachedBytes returns how much to reserve for the page of detached keys in the response to r. This node may
// not know the latest detachments yet, and then reserves too little. The response is still counted once it
// exists.
func (n Config) detachedBytes(r *leasepb.RenewSessionRequest) int {
	unacknowledged := n.Backend().Unacknowledged(lease.SessionID(r.GetSession()), r.GetAcknowledged())
	keys := int(min(unacknowledged, lease.MaxDetachedKeys))
	if keys <= maxUnreservedDetachments {
		return 0
	}
	return min(keys*lease.MaxKeyBytes, lease.MaxDetachedBytes) + keys*detachedKeyOverhead
}
