package wire

import (
	"context"

	"google.golang.org/grpc/metadata"
)

// Tracing uses the traceparent header of W3C Trace Context. On a call stream, the client copies it
// into the call's message, and the server copies it back into the context.

const (
	traceparent = "traceparent"
	// maxTraceparentBytes limits a received header. The current version has 55 bytes.
	maxTraceparentBytes = 128
)

// WithTraceparent sets the outgoing traceparent, unless parent is empty.
func WithTraceparent(ctx context.Context, parent string) context.Context {
	if parent == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, traceparent, parent)
}

// Traceparent returns the outgoing traceparent of ctx, or "".
func Traceparent(ctx context.Context) string {
	return last(metadata.ValueFromOutgoingContext(ctx, traceparent))
}

// WithReceivedTraceparent sets the incoming traceparent, unless parent is empty or too long.
func WithReceivedTraceparent(ctx context.Context, parent []byte) context.Context {
	if len(parent) == 0 || len(parent) > maxTraceparentBytes {
		return ctx
	}
	others, _ := metadata.FromIncomingContext(ctx) // a copy
	return metadata.NewIncomingContext(ctx, metadata.Join(others, metadata.MD{traceparent: {string(parent)}}))
}

// ReceivedTraceparent returns the incoming traceparent of ctx, or "".
func ReceivedTraceparent(ctx context.Context) string {
	return last(metadata.ValueFromIncomingContext(ctx, traceparent))
}

func last(values []string) string {
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}
