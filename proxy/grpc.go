package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// A gRPC call is an HTTP request with its metadata in the headers, so the proxy routes it like any other.
// This file has what differs; see https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.

// allowGRPCTrailers removes the length of a response whose status is still to come. Proxies forward to
// each other in HTTP/1.1, where only a chunked response has trailers.
func allowGRPCTrailers(response *http.Response) {
	if app.IsGRPC(response.Header) && response.Header["Grpc-Status"] == nil {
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
