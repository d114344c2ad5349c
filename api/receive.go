package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/lease"
)

// This file reads a request from the network. gRPC would buffer a whole request before the node could object,
// so a thousand calls could take 1 MiB each. Instead, the node reads the 5-byte prefix with the size, reserves
// that much memory, and only then reads the rest.
//
// The result goes into an [envelope], which holds either the request or, in its field err, the reason to reject
// it. The handlers in register.go take it from there.

// messageReader has the methods of gRPC's internal transport stream that read a message in those two steps.
// gRPC's public API has no way to do that.
type messageReader interface {
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
	// WriteStatus ends the call, which interrupts a read.
	WriteStatus(*status.Status) error
}

// readerOf returns the reader of a gRPC call; nil for a call of the HTTP API.
func readerOf(ctx context.Context) messageReader {
	stream, _ := grpc.ServerTransportStreamFromContext(ctx).(messageReader)
	if body, ok := ctx.Value(grpcBodyKey{}).(io.ReadCloser); ok { // a gRPC call that came through the HTTP server
		return bodyReader{stream, ctx, body}
	}
	return stream
}

// receive reads the only request of a call into e. A request that e does not admit is not read.
// Without a [messageReader], as for an HTTP request, it calls fallback.
func (c codec) receive(ctx context.Context, e *envelope, fallback func(any) error) error {
	stream := readerOf(ctx)
	if stream == nil {
		return fallback(e)
	}

	// Without a deadline, an unfinished request would keep its memory reserved forever.
	if _, ok := ctx.Deadline(); !ok {
		timer := time.AfterFunc(defaultTimeout, func() {
			timeout := status.Newf(codes.DeadlineExceeded, "request was not received within %v", defaultTimeout)
			_ = stream.WriteStatus(timeout)
		})
		defer timer.Stop()
	}

	err := c.readRequest(stream, e)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		e.err = invalidFraming("is incomplete")
		return nil
	}
	return err
}

// readRequest reads one gRPC message into e. It returns only the errors of the stream. If the
// request itself is unacceptable, it stores the reason in e.err and returns nil.
func (c codec) readRequest(stream messageReader, e *envelope) error {
	var header [5]byte // a compression flag and the size
	if err := stream.ReadMessageHeader(header[:]); err != nil {
		return err
	}
	if header[0] != 0 {
		e.err = invalidFraming("is compressed")
		return nil
	}

	size := binary.BigEndian.Uint32(header[1:])
	e.err = e.admit(int64(size))
	if e.err != nil {
		return nil
	}

	data, err := stream.Read(int(size))
	if err != nil {
		return err
	}
	defer data.Free()

	if e.streamed { // more requests may follow
		e.err = c.decode(data, e)
		return nil
	}

	// Try to read one more byte, which must fail with EOF. gRPC would buffer anything that follows the request
	// for as long as the call lasts.
	err = stream.ReadMessageHeader(header[:1])
	switch {
	case err == nil:
		e.err = invalidFraming(fmt.Sprintf("continues after its %d bytes", size))
	case errors.Is(err, io.EOF):
		e.err = c.decode(data, e)
	default:
		return err
	}
	return nil
}

func invalidFraming(problem string) error {
	return &lease.InvalidError{Field: "request", Problem: problem, Limit: "one complete, uncompressed message"}
}
