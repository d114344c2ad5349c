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

// messageReader is the part of gRPC's transport stream that reads a message in two steps. gRPC has
// no other way to learn the size of a request before it is buffered, and its flow control does not
// limit the unread bytes of a connection.
type messageReader interface {
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
	// WriteStatus ends the call, which interrupts a read.
	WriteStatus(*status.Status) error
}

// readerOf returns the reader of a gRPC call; nil for a call of the HTTP API.
func readerOf(ctx context.Context) messageReader {
	stream, _ := grpc.ServerTransportStreamFromContext(ctx).(messageReader)
	if body, ok := ctx.Value(grpcBodyKey{}).(io.ReadCloser); ok {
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

	if e.streamed {
		e.err = c.decode(data, e)
		return nil
	}

	// Check that the stream ends here. gRPC would buffer anything that follows for as long as the call
	// lasts.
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
