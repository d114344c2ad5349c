package app

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

const (
	grpcContentType  = "application/grpc"
	grpcHealthMethod = "/grpc.health.v1.Health/Check"

	// A message on the wire is a compression flag, a length of four bytes, and the protobuf encoding.
	emptyMessage   = "\x00\x00\x00\x00\x00"
	servingMessage = "\x00\x00\x00\x00\x02\x08\x01" // a HealthCheckResponse with the status SERVING
)

// IsGRPC reports whether h belongs to a gRPC request or response. gRPC-Web counts as ordinary HTTP.
func IsGRPC(h http.Header) bool {
	subtype, found := strings.CutPrefix(h.Get("Content-Type"), grpcContentType)
	return found && (subtype == "" || subtype[0] == '+' || subtype[0] == ';')
}

// grpcRequest builds a health check or a callback as a unary call with an empty message.
func (a *Run) grpcRequest(method string) *http.Request {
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
