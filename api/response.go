package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A response stays in memory until its client reads it. This file adds up such unread responses in the node's
// [sendbudget.ResponseBudget], which closes the slowest connections when the total is too high.
//
// [countResponses] adds a response after it is built. That is too late for large ones: a thousand concurrent calls
// could build 5 MiB each. So [Config.reserveResponse] makes two kinds of call wait for memory before they run:
//
//   - The response to a batch has a record for each request.
//   - The response to a session's renewal has a page of detached keys. Those are the keys that have left the
//     session, for example by an eviction, and that the client has not acknowledged yet.
//
// Calls from other nodes, for which [connOf] returns nil, are exempt.

const (
	// defaultResponseBudget has room for 13 of the largest responses. Those take almost 5 MiB: a full batch, with 4 KiB
	// of attributes in each record.
	defaultResponseBudget = 64 << 20
	// minCountedBytes is the smallest response that counts against the budget. A connection has at most 1,000
	// calls, so smaller responses add up to less than 1 MiB.
	minCountedBytes = 1 << 10
	// maxUnreservedDetachments is the largest page of detached keys that needs no reservation, so that
	// an ordinary renewal of a session never waits for one.
	maxUnreservedDetachments = 64
	// detachedKeyOverhead is the memory of a detached key besides its text: protobuf framing and a Go string header.
	detachedKeyOverhead = 20
)

// countResponses is an interceptor that adds a response's size to the budget. It returns the response as a
// [sendbudget.Message], which subtracts the size again once gRPC has written it to the connection.
func countResponses(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	response, err := handle(ctx, req)
	conn := connOf(ctx)
	if err != nil || conn == nil {
		return response, err
	}
	// Skip the results of List and History. [budgetPages] has charged them to a separate budget, and has encoded them,
	// so they are no longer a proto.Message.
	m, ok := response.(proto.Message)
	if !ok || proto.Size(m) < minCountedBytes {
		return response, nil
	}
	return conn.responses.Message(m)
}

// reserveResponse is an interceptor that delays a call with a large response until the budget has room for it.
//
// It reserves the largest possible size, for as long as the handler builds the response. Afterwards, countResponses
// counts the actual size.
func (n Config) reserveResponse(
	ctx context.Context,
	req any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	conn := connOf(ctx)
	bytes, queueCtx := n.reservationFor(ctx, req)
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

// reservationFor returns how many bytes to reserve for the response to req, or 0. It also returns the context in which
// to wait for them, which selects the queue: calls with the same [flow.Of], normally those of one client, share one.
func (n Config) reservationFor(ctx context.Context, req any) (bytes int, queueCtx context.Context) {
	if r, ok := req.(*leasepb.RenewSessionRequest); ok {
		return n.detachedBytes(r), inSessionQueue(ctx)
	}
	records := admission.BatchSize(req) // 0 unless req is a batch
	return records * (maxRecordBytes + recordOverhead), ctx
}

// inSessionQueue selects a separate queue for the renewals of a client's sessions. A client with many detached keys
// sends large batches to renew those keys, and its session would otherwise wait behind them.
func inSessionQueue(ctx context.Context) context.Context {
	const suffix = "\x00sessions" // the NUL keeps the name apart from those of clients
	return flow.With(ctx, flow.Of(ctx)+suffix)
}

// detachedBytes returns how much to reserve for the page of detached keys in the response to r, or 0 for a small page.
//
// It is an estimate: a follower that lags may not know all those keys yet, and then reserves too little. The response's
// full size is still counted once it is built.
func (n Config) detachedBytes(r *leasepb.RenewSessionRequest) int {
	unacknowledged := n.Backend().Unacknowledged(lease.SessionID(r.GetSession()), r.GetAcknowledged())
	keys := int(min(unacknowledged, protocol.MaxDetachedKeys))
	if keys <= maxUnreservedDetachments {
		return 0
	}
	return min(keys*lease.MaxKeyBytes, protocol.MaxDetachedBytes) + keys*detachedKeyOverhead
}
