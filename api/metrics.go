package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// metrics has the metrics of client calls to this node, including those that it forwards.
type metrics struct {
	requests  *prometheus.CounterVec
	seconds   *prometheus.HistogramVec
	throttled *prometheus.GaugeVec
}

func newMetrics(registry prometheus.Registerer) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_requests_total",
			Help: "Client calls to this node, by method and code: " +
				"OK, the error reason, or the gRPC code if there is no reason. Canceled means canceled by the client.",
		}, []string{"method", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "leasenode_request_seconds",
			Help:    "Latency of client calls to this node, excluding waiting acquires and calls canceled by the client.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 17), // to 16 s
		}, []string{"method"}),
		throttled: admission.NewThrottledCalls(),
	}
	for _, c := range []prometheus.Collector{m.requests, m.seconds, m.throttled} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register request metrics: %w", err)
		}
	}
	return m, nil
}

// canceledCode is the code of a call that the client canceled.
var canceledCode = codes.Canceled.String()

// observe counts a call. It skips the latency of waiting acquires and canceled calls, which does
// not reflect the cluster's performance.
func (m *metrics) observe(method, code string, req any, took time.Duration) {
	method = methodName(method)
	m.requests.WithLabelValues(method, code).Inc()
	acquire, isAcquire := req.(*leasepb.AcquireRequest)
	waits := isAcquire && acquire.GetWaitMs() > 0
	if waits || code == canceledCode {
		return
	}
	m.seconds.WithLabelValues(method).Observe(took.Seconds())
}

// methodName returns LeaseService/Get for /leasenode.v1.LeaseService/Get. Methods of different
// services can have the same name.
func methodName(full string) string { return full[strings.LastIndexByte(full, '.')+1:] }

// codeOf returns the code label of a call that has ended with err.
//
// Alerts fire on UNAVAILABLE and OUTCOME_UNKNOWN. But a handler also returns those when the client cancels its
// call, which is no fault of the cluster. So codeOf finds out who has ended the call.
func (o observer) codeOf(ctx context.Context, began time.Time, err error) string {
	code := codeName(err)
	if err != nil && denialOf(ctx) != nil {
		// Authentication has failed. That can yield UNAVAILABLE too, for a token with an unknown signing key,
		// but a stranger must not be able to raise alerts.
		if lease.CodeOf(denialOf(ctx)) == lease.CodeForbidden {
			return string(lease.CodeForbidden)
		}
		return string(lease.CodeUnauthenticated)
	}

	endedByCancellation := err != nil && errors.Is(ctx.Err(), context.Canceled) && !isDecided(err)
	if !endedByCancellation {
		return code
	}
	switch {
	case o.isStopping() || connOf(ctx).isEvicted(): // this node has closed the connection
		return string(lease.CodeUnavailable)
	case isTimedOut(ctx, began): // the client gave up because the node was too slow
		return code
	default:
		return canceledCode
	}
}

// isDecided reports whether err is a definite rejection, as opposed to a missing result.
func isDecided(err error) bool {
	if !wire.IsServerStatus(err) {
		return false
	}
	switch lease.CodeOf(wire.FromCall(err, wire.Mutates)) {
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown:
		return false
	default:
		return true
	}
}

// isTimedOut reports whether the deadline of a call has passed or is imminent.
//
// The client starts its timer before the request travels to the node. Its timeout can therefore arrive here as a
// cancellation, shortly before the node's own deadline. "Shortly" is [replyReserve] (50 ms), or a tenth of the call's
// timeout if that is less.
func isTimedOut(ctx context.Context, began time.Time) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) <= min(replyReserve, deadline.Sub(began)/10)
}

// codeName returns the reason of err, or else its gRPC code.
func codeName(err error) string {
	if err == nil {
		return "OK"
	}
	if wire.IsServerStatus(err) {
		return string(lease.CodeOf(wire.FromCall(err, wire.Mutates)))
	}
	return status.Code(err).String()
}
