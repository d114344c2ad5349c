package api

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

const (
	// pageReadTime is how long a client may take to begin to read a page while others wait for
	// the send budget.
	pageReadTime = 2 * time.Second
	// maxRecordBytes is the maximum size of a record's strings, and recordOverhead that of its
	// other fields. pageOverhead covers the remaining fields of a page.
	maxRecordBytes = lease.MaxKeyBytes + lease.MaxOwnerBytes + lease.MaxAttributeBytes
	recordOverhead = 66
	pageOverhead   = 1 << 10
)

// budgetPages is an interceptor that counts the pages of listings, histories and queues
// against the send budget, from before they are read until gRPC has written them. Without it a
// client that does not read could keep 2 MiB in memory for each of a thousand calls.
func budgetPages(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	paged, ok := req.(interface{ GetPageSize() int32 })
	conn := connOf(ctx)
	if !ok || conn == nil {
		return handle(ctx, req)
	}

	bytes := pageBytes(paged.GetPageSize())
	reservation, err := conn.Reserve(ctx, sendbudget.Request{
		MinBytes: bytes,
		MaxBytes: bytes,
		Priority: sendbudget.Reader,
		Timeout:  defaultTimeout,
	})
	if err != nil {
		return nil, fmt.Errorf("response buffer full: clients are reading too slowly: %w (%w)",
			lease.ErrUnavailable, err)
	}

	sent := false
	defer func() {
		if !sent {
			reservation.Release()
		}
	}()

	done, err := conn.limiters.AcquirePage(ctx, flow.Of(ctx))
	if err != nil {
		return nil, err
	}
	defer done()

	response, err := handle(ctx, req)
	if err != nil {
		return nil, err
	}

	data, err := sendbudget.Encode(response.(proto.Message))
	if err != nil {
		return nil, err
	}
	sent = true
	return reservation.Message(data, time.Now().Add(pageReadTime)), nil
}

// pageBytes returns the largest size of a page of that many records.
func pageBytes(records int32) int {
	n := int(records)
	if n <= 0 || n > lease.MaxPageSize { // a larger page is rejected
		n = lease.DefaultPageSize
	}
	return min(maxPageBytes, n*maxRecordBytes) + n*recordOverhead + pageOverhead
}
