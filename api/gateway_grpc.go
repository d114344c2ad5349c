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

// isGRPC excludes web pages, which could otherwise use a browser's client certificate for the
// administrative methods that the HTTP API omits. Browsers send Origin with every POST.
func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") && r.Header["Origin"] == nil
}

type grpcBodyKey struct{}

// serveGRPC serves a gRPC call that reached the HTTP server, as it does through a proxy that sends
// both kinds of request on one connection. gRPC would buffer the body without limit, so it gets none,
// and the handlers use a [bodyReader].
func (g *Gateway) serveGRPC(w http.ResponseWriter, r *http.Request) {
	ctx, end := g.Begin(r, http.Header{}) // gRPC sets its own headers
	defer end()
	r = r.WithContext(context.WithValue(ctx, grpcBodyKey{}, r.Body))
	// gRPC copies each header several times, so it gets only those that have an effect.
	r.Body, r.Header = http.NoBody, http.Header{"Content-Type": r.Header["Content-Type"], "Grpc-Timeout": r.Header["Grpc-Timeout"]}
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
	return mem.BufferSlice{data}, r.fill(data)
}

func (r bodyReader) fill(b []byte) error {
	defer context.AfterFunc(r.ctx, func() { _ = r.body.Close() })()
	_, err := io.ReadFull(r.body, b)
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return status.FromContextError(cmp.Or(r.ctx.Err(), context.Canceled)).Err()
}
