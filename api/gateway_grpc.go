package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"strings"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// This file serves the gRPC calls that arrive at the HTTP server. The [Port] normally gives gRPC connections to
// the gRPC server. But a reverse proxy can send gRPC and JSON requests on one connection, which goes to the
// HTTP server.

// httpStreamWindow is how many unread request bytes the HTTP server accepts for one HTTP/2 stream. All streams of a
// connection share 1 MiB. Up to maxClientStreams of them can be streams on which the client keeps sending, and the node
// may stop reading them all. Even then, one share remains for the connection's other requests.
const httpStreamWindow = (1 << 20) / (maxClientStreams + 1)

// isGRPC reports whether r is a gRPC call. Requests from web pages, which have an Origin header, do not count. gRPC has
// administrative methods that the HTTP API omits, and a page could otherwise call them with the browser's client
// certificate.
func isGRPC(r *http.Request) bool {
	hasGRPCType := strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
	fromWebPage := r.Header["Origin"] != nil
	return r.ProtoMajor == 2 && hasGRPCType && !fromWebPage
}

type grpcBodyKey struct{}

// serveGRPC passes r to the gRPC server.
func (g *Gateway) serveGRPC(w http.ResponseWriter, r *http.Request) {
	ctx, end := g.Begin(r, http.Header{}) // gRPC sets its own headers
	defer end()

	// gRPC would buffer the body without limit. So it gets an empty one, and the handlers read the real
	// one from the context, with a [bodyReader].
	r = r.WithContext(context.WithValue(ctx, grpcBodyKey{}, r.Body))
	r.Body = http.NoBody
	// gRPC copies each header several times, so it gets only those that have an effect.
	r.Header = http.Header{"Content-Type": r.Header["Content-Type"], "Grpc-Timeout": r.Header["Grpc-Timeout"]}
	maps.Copy(r.Header, callOf(ctx).metadata)
	g.server.ServeHTTP(w, r)
}

// bodyReader is a [messageReader] that reads gRPC messages from the body of an HTTP request, until ctx is done.
// The embedded reader is gRPC's own stream, which supplies only WriteStatus.
type bodyReader struct {
	messageReader
	ctx  context.Context
	body io.ReadCloser
}

func (r bodyReader) ReadMessageHeader(header []byte) error { return r.fill(header) }

func (r bodyReader) Read(n int) (mem.BufferSlice, error) {
	data := make(mem.SliceBuffer, n)
	err := r.fill(data)
	return mem.BufferSlice{data}, err
}

// fill reads exactly len(b) bytes. Apart from the end of the body, it reports every failure as a timeout or a
// cancellation of the call.
func (r bodyReader) fill(b []byte) error {
	stop := context.AfterFunc(r.ctx, func() { _ = r.body.Close() }) // interrupts the read
	defer stop()
	_, err := io.ReadFull(r.body, b)
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return status.FromContextError(cmp.Or(r.ctx.Err(), context.Canceled)).Err()
}
