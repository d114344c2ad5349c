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
	// pageReadTime is how long a client has to begin to read a page. If it takes much longer while others wait
	// for memory, its connection is closed.
	pageReadTime = 2 * time.Second
	// maxRecordBytes is the maximum size of a record's strings, and recordOverhead that of its
	// other fields. pageOverhead covers the remaining fields of a page.
	maxRecordBytes = lease.MaxKeyBytes + lease.MaxOwnerBytes + lease.MaxAttributeBytes
	recordOverhead = 66
	pageOverhead   = 1 << 10
)

// budgetPages is an interceptor for the calls that return a page, such as List and History. It counts each page
// against the send budget, which is the node's limit on the memory of unread pages and watch messages.
// Otherwise a client that does not read could keep 2 MiB in memory for each of a thousand calls.
//
// It reserves the largest possible size before the handler builds the page. It then returns the page in encoded
// form, as a message that releases the reservation when gRPC has written it.
func budgetPages(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	paged, ok := req.(interface{ GetPageSize() int32 })
	conn := connOf(ctx)
	if !ok || conn == nil { // the call returns no page, or comes from another node
		return handle(ctx, req)
	}

	bytes := pageBytes(paged.GetPageSize())
	reservation, err := conn.Reserve(ctx, sendbudget.Request{
		MinBytes: bytes,
		MaxBytes: bytes,
		Priority: sendbudget.Reader, // the higher of the two priorities
		Timeout:  defaultTimeout,
	})
	if err != nil {
		return nil, fmt.Errorf("response buffer full: clients are reading too slowly: %w (%w)",
			lease.ErrUnavailable, err)
	}

	ownedByMessage := false
	defer func() {
		if !ownedByMessage {
			reservation.Release()
		}
	}()

	// Building a page takes CPU time, so each client builds only a few at once.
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
	ownedByMessage = true
	return reservation.Message(data, time.Now().Add(pageReadTime)), nil
}

// pageBytes returns the largest size of a page of that many records.
func pageBytes(records int32) int {
	n := int(records)
	if n <= 0 || n > lease.MaxPageSize { // 0 requests the default, and the handler rejects invalid sizes
		n = lease.DefaultPageSize
	}
	return min(maxPageBytes, n*maxRecordBytes) + n*recordOverhead + pageOverhead
}
