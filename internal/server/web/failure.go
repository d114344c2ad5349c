package web

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// statusOf returns the HTTP status for reason. An unknown outcome is 504, which is also what a
// proxy returns when it receives no response.
func statusOf(reason lease.Code) int {
	switch reason {
	case lease.CodeInvalid:
		return http.StatusBadRequest
	case lease.CodeUnauthenticated:
		return http.StatusUnauthorized
	case lease.CodeForbidden:
		return http.StatusForbidden
	case lease.CodeWrongCluster:
		return http.StatusPreconditionFailed
	case lease.CodeCompacted:
		return http.StatusGone
	case lease.CodeExhausted:
		return http.StatusTooManyRequests
	case lease.CodeUnavailable, lease.CodeWatchTooSlow:
		return http.StatusServiceUnavailable
	case lease.CodeOutcomeUnknown:
		return http.StatusGatewayTimeout
	default: // the key is held, or another precondition failed
		return http.StatusConflict
	}
}

// failureOf converts err to the error response for r. An error without a lease code becomes UNAVAILABLE for a
// GET, which changes nothing, and OUTCOME_UNKNOWN otherwise.
func failureOf(r *http.Request, err error) *leasepb.ErrorResponse {
	effect := wire.Mutates
	if r.Method == http.MethodGet {
		effect = wire.Reads
	}
	leader := wire.LeaderOf(err)
	// If the request's body could not be decoded, grpc-gateway passes on only the text of that error. Our decoder has
	// therefore saved the original error, with its code, in r.Body.
	if b, ok := r.Body.(*body); ok && b.rejection != nil {
		err = b.rejection
	}
	f := wire.FailureToProto(wire.FromCall(err, effect))
	return &leasepb.ErrorResponse{Error: f, Leader: wire.LeaderToProto(leader)}
}

// writeFailure responds with err.
func writeFailure(w http.ResponseWriter, r *http.Request, err error) {
	response := failureOf(r, err)
	code := statusOf(lease.Code(response.GetError().GetReason()))
	if _, large := errors.AsType[tooLargeError](err); large {
		code = http.StatusRequestEntityTooLarge
	}
	if code == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	if delay := wire.RetryAfter(response.GetError().GetMetadata()); delay > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(delay.Seconds()))))
	}
	writeResponse(w, code, response)
}

// writeNoRoute responds to an unknown path or an unsupported method.
func writeNoRoute(w http.ResponseWriter, r *http.Request, code int) {
	invalid := &lease.InvalidError{
		Field:   "URL",
		Problem: fmt.Sprintf("is %.200q with %.20q", r.URL.Path, r.Method),
		Limit:   "a path and method listed in /openapi.json",
	}
	writeResponse(w, code, failureOf(r, invalid))
}

func writeResponse(w http.ResponseWriter, code int, response *leasepb.ErrorResponse) {
	data, err := jsonCodec{}.Marshal(response)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", jsonType)
	w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	w.WriteHeader(code)
	_, _ = w.Write(data) // fails only if the client is gone
}
