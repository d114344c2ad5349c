package wire

import (
	"context"

	"google.golang.org/grpc/metadata"
)

// Traces follow W3C Trace Context: a call says with the header traceparent to which span of
// which trace it belongs. gRPC carries the header of a unary call; package callstream copies it
// into the message of a call on a stream, and the server back into the call's context.

const (
	traceparent = "traceparent"
	// maxTraceparentBytes is what is taken of others: the present version has 55.
	maxTraceparentBytes = 128
)

// WithTraceparent returns ctx for calls that belong to the span which parent names; ctx itself
// if that is empty.
func WithTraceparent(ctx context.Context, parent string) context.Context {
	if parent == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, traceparent, parent)
}

// Traceparent returns what [WithTraceparent] was last given for ctx, empty if nothing.
func Traceparent(ctx context.Context) string {
	return last(metadata.ValueFromOutgoingContext(ctx, traceparent))
}

// WithReceivedTraceparent returns ctx for the answer to a call that has come with parent; ctx
// itself if that is empty, or too long to be one.
func WithReceivedTraceparent(ctx context.Context, parent []byte) context.Context {
	if len(parent) == 0 || len(parent) > maxTraceparentBytes {
		return ctx
	}
	others, _ := metadata.FromIncomingContext(ctx) // a copy
	return metadata.NewIncomingContext(ctx, metadata.Join(others, metadata.MD{traceparent: {string(parent)}}))
}

// ReceivedTraceparent returns what the call that is answered under ctx has come with, empty if
// nothing.
func ReceivedTraceparent(ctx context.Context) string {
	return last(metadata.ValueFromIncomingContext(ctx, traceparent))
}

func last(values []string) string {
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}
