package proxy

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// This file has the responses that the proxy sends when it cannot deliver one from the application. [classify] maps
// any error to a [failure], and [proxy.respond] sends that in HTTP or gRPC. Each response tells the client whether
// its request may have been executed, so that the client knows whether a retry is safe.

// The proxy's own responses, and no others, name it in a Proxy-Status header (RFC 9209).
const (
	proxyStatusHeader = "Proxy-Status"
	proxyName         = "leasenode"
)

var (
	errBadBody     = errors.New("the request body cannot be read")
	errOtherKeys   = errors.New("the replicas disagree about the key; give them all the same --key and --keyless")
	errStartFailed = errors.New("the application has failed to start the key")
	errUnreachable = errors.New("the exchange with the application has failed")
)

// notPlacedError means that a response has created a key, such as a session ID, which this replica
// cannot acquire. See [exchange.claimCreatedKeyLocked].
type notPlacedError struct {
	cause   error
	message string // the cause, as the client may see it
}

const notPlacedMessage = "the replica cannot own the key that the response names: "

func (e notPlacedError) Error() string { return notPlacedMessage + e.cause.Error() }

// refusedError means that the application has responded to a start callback with a 4xx status.
type refusedError struct{ status int }

func (e refusedError) Error() string {
	return fmt.Sprintf("the application has refused the key, by responding %d to the start event on its --callback path",
		e.status)
}

func (refusedError) Unwrap() error { return ondemand.ErrRefused }

// failure is an error response that comes from the proxy, not from the application. The status 502
// means that the request may have been executed. Any other means that it was not.
type failure struct {
	status int
	// errorType is one of the proxy error types of RFC 9209.
	errorType string
	// reason is more specific than errorType, and labels the metric.
	reason string
	// message is for the client, so it has no addresses. The log has the whole error.
	message string
}

func (f failure) proxyStatus() string {
	return fmt.Sprintf("%s; error=%s; details=%q", proxyName, f.errorType, f.reason)
}

func (f failure) text() string {
	outcome := "was not executed"
	if f.status == http.StatusBadGateway {
		outcome = "may have been executed"
	}
	return fmt.Sprintf("leasenode proxy: %s. The request %s.", f.message, outcome)
}

// respond records err, and sends the client the [failure] for it.
func (p *proxy) respond(req *request, err error) {
	f := classify(err)
	p.record(req, f, err)
	if app.IsGRPC(req.in.Header) {
		req.Header().Set("Content-Type", "application/grpc")
		req.Header().Set("Content-Length", "0")
		maps.Copy(req.Header(), grpcStatus(f))
		req.WriteHeader(http.StatusOK) // gRPC reports errors in its own headers
		return
	}
	if f.status == http.StatusServiceUnavailable {
		req.Header().Set("Retry-After", "1")
	}
	req.Header().Set(proxyStatusHeader, f.proxyStatus())
	http.Error(req, f.text(), f.status)
}

// record counts and logs a failure, unless the client has left. For a client's mistake it does not log
// the error, which can quote a session ID.
func (p *proxy) record(req *request, f failure, err error) {
	if req.in.Context().Err() != nil {
		req.access.reason = clientLeft
		return
	}
	req.access.reason = f.reason
	p.metrics.failures.WithLabelValues(f.reason).Inc()
	fields := []any{"status", f.status, "reason", f.reason}
	if f.status < http.StatusInternalServerError {
		p.Log.Warn("rejected a request; the response says why", fields...)
		return
	}
	if req.key != "" {
		fields = append(fields, "key", p.leaseKey(req.key))
	}
	p.Log.Warn("cannot serve the request", append(fields, "error", err)...)
}

// removeProxyHeaders keeps a response of the application from passing for one of the proxy's own.
//
// Suppose that a handler calls another tenant through the proxy, gets a 503, and passes that response on with its
// headers. The client would conclude that its own request was not executed, although the handler has run.
func removeProxyHeaders(h http.Header) {
	delete(h, forwardedHeader)
	delete(h, timingHeader)
	if values := h[proxyStatusHeader]; values != nil {
		h[proxyStatusHeader] = slices.DeleteFunc(values, func(value string) bool {
			return strings.Contains(value, proxyName)
		})
	}
}
