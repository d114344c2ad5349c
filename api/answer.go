package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

const (
	// defaultResponseBudget is enough for 13 answers to the largest batches, with 4 KiB of attributes
	// in each record.
	defaultResponseBudget = 64 << 20
	// minCountedBytes is the size from which an answer counts as unread. A call costs more than
	// that by itself, and a connection has 1,000 of them at most.
	minCountedBytes = 1 << 10
)

// countAnswers is an interceptor that counts answers as unread until gRPC has written them to the
// connection of the client.
func countAnswers(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	result, err := handle(ctx, req)
	conn := connOf(ctx)
	m, ok := result.(proto.Message) // a page is none: it has been counted
	if err != nil || conn == nil || !ok || proto.Size(m) < minCountedBytes {
		return result, err
	}
	return conn.results.Message(m)
}

// reserveAnswer is an interceptor that begins a batch when the connection has room for its answer.
// Without it a client that does not read could keep 5 MiB in memory for each of a thousand
// batches.
func reserveAnswer(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	n, conn := batched(req), connOf(ctx)
	if n == 0 || conn == nil {
		return handle(ctx, req)
	}
	release, err := conn.results.Reserve(ctx, n*(maxRecordBytes+recordOverhead))
	if err != nil {
		return nil, err
	}
	defer release()
	return handle(ctx, req)
}

// batched returns how many results the answer to req has; 0 if req is no batch, or one that is
// refused for its size.
func batched(req any) int {
	switch r := req.(type) {
	case *leasepb.BatchRenewRequest:
		if checkRenewals(r) == nil {
			return len(r.GetRenewals())
		}
	case *leasepb.BatchReleaseRequest:
		if checkReleases(r) == nil {
			return len(r.GetReleases())
		}
	case *leasepb.RetireRequest:
		if checkBatch("keys", len(r.GetKeys()), lease.MaxBatchRetire) == nil {
			return len(r.GetKeys())
		}
	}
	return 0
}
