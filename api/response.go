package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
)

const (
	// defaultResponseBudget holds 13 responses to full batches with 4 KiB of attributes in each
	// record.
	defaultResponseBudget = 64 << 20
	// minCountedBytes is the smallest response that counts against the budget. The overhead of a
	// call is larger, and a connection has at most 1,000 calls.
	minCountedBytes = 1 << 10
)

// countResponses is an interceptor that counts a response as unread until gRPC has written it to
// the connection.
func countResponses(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	response, err := handle(ctx, req)
	conn := connOf(ctx)
	m, ok := response.(proto.Message) // false for a page, which is already counted
	if err != nil || conn == nil || !ok || proto.Size(m) < minCountedBytes {
		return response, err
	}
	return conn.responses.Message(m)
}

// reserveResponse is an interceptor that delays a batch until the connection has capacity for its
// response. Otherwise a client that does not read could pin 5 MiB for each of a thousand batches.
func reserveResponse(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	n, conn := admission.BatchSize(req), connOf(ctx)
	_, session := req.(*leasepb.RenewSessionRequest) // its releases have no results
	if n == 0 || session || conn == nil {
		return handle(ctx, req)
	}
	release, err := conn.responses.Reserve(ctx, n*(maxRecordBytes+recordOverhead))
	if err != nil {
		return nil, err
	}
	defer release()
	return handle(ctx, req)
}
