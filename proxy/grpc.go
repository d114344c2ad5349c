package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// A gRPC call is an HTTP request with its metadata in the headers, so the proxy routes it like any other.
// This file has what differs; see https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.

const (
	grpcContentType  = "application/grpc"
	grpcHealthMethod = "/grpc.health.v1.Health/Check"

	// A message on the wire is a compression flag, a length of four bytes, and the protobuf encoding.
	emptyMessage   = "\x00\x00\x00\x00\x00"
	servingMessage = "\x00\x00\x00\x00\x02\x08\x01" // a HealthCheckResponse with the status SERVING
)

// isGRPC reports whether h belongs to a gRPC request or response. gRPC-Web counts as ordinary HTTP.
func isGRPC(h http.Header) bool {
	subtype, found := strings.CutPrefix(h.Get("Content-Type"), grpcContentType)
	return found && (subtype == "" || subtype[0] == '+' || subtype[0] == ';')
}

// grpcRequest builds a health check or a callback as a unary call with an empty message.
func (a *application) grpcRequest(method string) *http.Request {
	r := a.newRequest(http.MethodPost, method)
	r.Body = io.NopCloser(strings.NewReader(emptyMessage))
	r.Header.Set("Content-Type", grpcContentType)
	r.Header.Set("Te", "trailers")
	return r
}

// grpcResult returns the HTTP status that corresponds to the complete response to a grpcRequest.
func grpcResult(response *http.Response, body []byte) (int, error) {
	// The status is in the trailers, or in the header of a response that has no message.
	code, err := strconv.Atoi(cmp.Or(response.Trailer.Get("Grpc-Status"), response.Header.Get("Grpc-Status")))
	switch {
	case err != nil:
		return 0, fmt.Errorf("%w: the response has no gRPC status", httponce.ErrMaybeExecuted)
	case code == int(codes.OK) && response.Request.URL.Path == grpcHealthMethod && string(body) != servingMessage:
		return http.StatusServiceUnavailable, nil // the call has succeeded, but reports NOT_SERVING or the like
	default:
		return runtime.HTTPStatusFromCode(codes.Code(code)), nil
	}
}

// allowGRPCTrailers removes the length of a response whose status is still to come. Proxies forward to
// each other in HTTP/1.1, where only a chunked response has trailers.
func allowGRPCTrailers(response *http.Response) {
	if isGRPC(response.Header) && response.Header["Grpc-Status"] == nil {
		response.Header.Del("Content-Length")
		response.ContentLength = -1
	}
}

// grpcCode returns the gRPC code for the HTTP status of a [failure], which is an error response of the proxy
// itself.
func grpcCode(status int) codes.Code {
	switch status {
	case http.StatusBadRequest:
		return codes.InvalidArgument
	case http.StatusUnauthorized:
		return codes.Unauthenticated
	case http.StatusForbidden:
		return codes.PermissionDenied
	case http.StatusNotFound, http.StatusGone:
		return codes.NotFound
	case http.StatusTooManyRequests:
		return codes.ResourceExhausted
	case http.StatusBadGateway, http.StatusServiceUnavailable:
		return codes.Unavailable
	default:
		return codes.FailedPrecondition
	}
}

// grpcStatus returns the metadata that ends a call with f.
func grpcStatus(f failure) http.Header {
	h := http.Header{
		"Grpc-Status":     {strconv.Itoa(int(grpcCode(f.status)))},
		"Grpc-Message":    {encodeGRPCMessage(f.text())},
		proxyStatusHeader: {f.proxyStatus()},
	}
	if f.status == http.StatusBadGateway {
		// 502 means that the call may have been executed. A negative pushback tells gRPC clients not to retry it.
		h.Set("Grpc-Retry-Pushback-Ms", "-1")
	}
	return h
}

// encodeGRPCMessage percent-encodes text as the Grpc-Message header requires.
func encodeGRPCMessage(text string) string {
	var encoded strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '%' {
			fmt.Fprintf(&encoded, "%%%02X", b)
		} else {
			encoded.WriteByte(b)
		}
	}
	return encoded.String()
}

// endCutCall must be deferred. It ends a gRPC call whose response was aborted with UNAVAILABLE, after which clients
// reconnect. The panic would reset the stream, which they report as INTERNAL.
func (p *proxy) endCutCall(req *request) {
	cause := recover()
	if cause == nil {
		return
	}
	if err, _ := cause.(error); !errors.Is(err, http.ErrAbortHandler) {
		panic(cause)
	}
	f := classify(httponce.ErrMaybeExecuted)
	p.record(req, f, httponce.ErrMaybeExecuted)
	for name, values := range grpcStatus(f) {
		req.Header()[http.TrailerPrefix+name] = values
	}
	req.complete = true
}
