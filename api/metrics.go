package api

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// metrics has the metrics of client calls to this node, including those that it forwards.
type metrics struct {
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

func newMetrics(registry prometheus.Registerer) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_requests_total",
			Help: "Client calls to this node, by method and code: OK, the error's reason, or the gRPC code if there is no reason. Canceled: the client ended the call.",
		}, []string{"method", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "leasenode_request_seconds",
			Help:    "Time from a call's arrival at this node to its answer, without waiting acquires and calls that their client cancelled.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 17), // to 16 s
		}, []string{"method"}),
	}
	for _, c := range []prometheus.Collector{m.requests, m.seconds} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register the metrics of requests: %w", err)
		}
	}
	return m, nil
}

// canceled is the code of a call that its client has ended.
var canceled = codes.Canceled.String()

// observe counts a call. It measures neither waiting acquires nor calls that their client has
// ended: their time says nothing about the cluster.
func (m *metrics) observe(method, code string, req any, took time.Duration) {
	method = methodName(method)
	m.requests.WithLabelValues(method, code).Inc()
	if acquire, ok := req.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() > 0 || code == canceled {
		return
	}
	m.seconds.WithLabelValues(method).Observe(took.Seconds())
}

// methodName returns LeaseService/Get for /leasenode.v1.LeaseService/Get. Methods of different
// services can have the same name.
func methodName(full string) string {
	service, method := path.Split(full)
	return strings.TrimPrefix(path.Ext(path.Base(service)), ".") + "/" + method
}

// codeOf returns the code for a call that began at began and ended with err. A failure after the
// client has ended the call says nothing about the cluster: it counts as Canceled, and not as
// unavailability. A call whose deadline has passed keeps its code, since it was not answered in
// time.
func (o observer) codeOf(ctx context.Context, began time.Time, err error) string {
	code := codeName(err)
	switch {
	case err == nil || !errors.Is(ctx.Err(), context.Canceled) || isDecided(err):
		return code
	case o.isStopping() || connOf(ctx).isEvicted(): // this node has ended it
		return string(lease.CodeUnavailable)
	case isTimedOut(ctx, began):
		return code
	default:
		return canceled
	}
}

// isDecided reports whether err is the result of the call, and not the lack of one.
func isDecided(err error) bool {
	if !wire.Answered(err) {
		return false
	}
	switch lease.CodeOf(wire.FromCall(err, wire.Mutates)) {
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown:
		return false
	default:
		return true
	}
}

// isTimedOut reports whether the deadline of a call that began at began has passed or is about
// to: its client started to count earlier, so it ends the call a moment before.
func isTimedOut(ctx context.Context, began time.Time) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) <= min(replyReserve, deadline.Sub(began)/10)
}

// codeName returns the code with which a call that failed with err was answered.
func codeName(err error) string {
	if err == nil {
		return "OK"
	}
	if wire.Answered(err) {
		return string(lease.CodeOf(wire.FromCall(err, wire.Mutates)))
	}
	return status.Code(err).String()
}
