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

// httpStreamWindow is small enough that [maxClientStreams] stalled streams cannot use up the 1 MiB
// window of an HTTP/2 connection.
const httpStreamWindow = (1 << 20) / (maxClientStreams + 1)

// isGRPC reports whether r is a gRPC call. Requests from web pages do not count, because a page
// could then use the browser's client certificate for the administrative methods that the HTTP API
// omits. Browsers send Origin with every POST.
func isGRPC(r *http.Request) bool {
	hasGRPCType := strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
	fromWebPage := r.Header["Origin"] != nil
	return r.ProtoMajor == 2 && hasGRPCType && !fromWebPage
}

type grpcBodyKey struct{}

// serveGRPC serves a gRPC call that has reached the HTTP server. That happens behind a proxy that
// sends both kinds of request on one connection.
func (g *Gateway) serveGRPC(w http.ResponseWriter, r *http.Request) {
	ctx, end := g.Begin(r, http.Header{}) // gRPC sets its own headers
	defer end()

	// gRPC would buffer the body without limit. So it gets an empty one, and the handlers read the real
	// one from the context, with a [bodyReader].
	r = r.WithContext(context.WithValue(ctx, grpcBodyKey{}, r.Body))
	r.Body = http.NoBody
	// gRPC copies each header several times, so it gets only those that have an effect.
	r.Header = http.Header{"Content-Type": r.Header["Content-Type"], "Grpc-Timeout": r.Header["Grpc-Timeout"]}
	maps.Copy(r.Header, callOf(ctx).headers)
	g.server.ServeHTTP(w, r)
}

// bodyReader is a [messageReader] that reads from an HTTP request, until ctx is done.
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

func (r bodyReader) fill(b []byte) error {
	stop := context.AfterFunc(r.ctx, func() { _ = r.body.Close() }) // interrupts the read
	defer stop()
	_, err := io.ReadFull(r.body, b)
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return status.FromContextError(cmp.Or(r.ctx.Err(), context.Canceled)).Err()
}
