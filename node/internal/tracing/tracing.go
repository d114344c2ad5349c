// Package tracing records requests and their log entries as OpenTelemetry spans.
//
// A node installs two hooks. [Tracer.Interceptor] creates a span for each gRPC request. [Tracer.EntryHook] adds
// child spans for the time that raft took to commit and apply the request's log entry.
package tracing

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/attribute"
	otelcodes "go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/raftnet"
)

const (
	// traceparent is the W3C header in which a caller names its trace and span.
	traceparent = "traceparent"
	// samplerEnv is OpenTelemetry's standard variable for selecting a sampler.
	samplerEnv = "OTEL_TRACES_SAMPLER"
	// spanFlushTimeout limits how long shutdown waits to export the remaining spans.
	spanFlushTimeout = 2 * time.Second
)

// Tracer exports spans to a collector. A nil Tracer disables tracing: its hooks are nil.
type Tracer struct {
	provider *sdktrace.TracerProvider
	exporter *loggedExporter
	tracer   trace.Tracer
	format   propagation.TraceContext
}

// Config configures a [Tracer].
type Config struct {
	// Endpoint is the URL of an OTLP gRPC collector.
	Endpoint string
	NodeID   string
	Logger   hclog.Logger
	// Dial, if set, replaces TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// New starts an exporter. It does not wait for the collector.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	target := []otlptracegrpc.Option{otlptracegrpc.WithEndpointURL(cfg.Endpoint)}
	if cfg.Dial != nil {
		target = append(target, otlptracegrpc.WithDialOption(grpc.WithContextDialer(cfg.Dial)))
	}
	exporter, err := otlptracegrpc.New(ctx, target...)
	if err != nil {
		return nil, fmt.Errorf("create trace exporter for %s: %w", cfg.Endpoint, err)
	}
	self, err := resource.New(ctx,
		resource.WithAttributes(
			attribute.String("service.name", "leasenode"),
			attribute.String("service.instance.id", cfg.NodeID),
		),
		resource.WithFromEnv())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create trace resource: %w", err), exporter.Shutdown(ctx))
	}

	logged := &loggedExporter{SpanExporter: exporter, logger: cfg.Logger, endpoint: cfg.Endpoint}
	logged.ctx, logged.abort = context.WithCancel(context.Background())
	options := []sdktrace.TracerProviderOption{sdktrace.WithResource(self), sdktrace.WithBatcher(logged)}
	if os.Getenv(samplerEnv) == "" { // by default, only continue traces that clients sampled
		options = append(options, sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())))
	}
	provider := sdktrace.NewTracerProvider(options...)
	return &Tracer{provider: provider, exporter: logged, tracer: provider.Tracer("github.com/leasenode/leasenode")}, nil
}

// Close flushes spans for at most [spanFlushTimeout] and waits for the exporter to stop.
func (t *Tracer) Close() error {
	if t == nil {
		return nil
	}
	defer t.exporter.abort()
	timeout := time.AfterFunc(spanFlushTimeout, t.exporter.abort)
	defer timeout.Stop()
	// If its context expired, Shutdown would return while the export continues in the background. So it gets no
	// deadline, and the timer above aborts the export instead.
	if err := t.provider.Shutdown(context.Background()); err != nil {
		return fmt.Errorf("stop tracing: %w", err)
	}
	return nil
}

// Interceptor returns the tracing interceptor, or nil.
func (t *Tracer) Interceptor() grpc.UnaryServerInterceptor {
	if t == nil {
		return nil
	}
	return t.call
}

// EntryHook returns the tracing hook for log entries, or nil.
func (t *Tracer) EntryHook() func(context.Context, raftnet.EntryTimes) {
	if t == nil {
		return nil
	}
	return t.entry
}

// call records a request as a child of the caller's span, and propagates the span to peers.
func (t *Tracer) call(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	incoming := propagation.MapCarrier{traceparent: wire.ReceivedTraceparent(ctx)}
	ctx, span := t.tracer.Start(
		t.format.Extract(ctx, incoming),
		info.FullMethod[1:], // without the leading slash
		trace.WithSpanKind(trace.SpanKindServer),
	)
	defer span.End()
	if !span.IsRecording() {
		return handle(ctx, req)
	}

	// The request has not been validated yet. A key that is huge, or not UTF-8, could make the collector reject
	// the whole batch of spans, so only a valid one is recorded.
	if r, ok := req.(interface{ GetKey() []byte }); ok && protocol.ValidateKey(string(r.GetKey())) == nil {
		span.SetAttributes(attribute.String("leasenode.key", string(r.GetKey())))
	}
	outgoing := propagation.MapCarrier{}
	t.format.Inject(ctx, outgoing)
	result, err := handle(wire.WithTraceparent(ctx, outgoing[traceparent]), req)
	code := status.Code(err)
	span.SetAttributes(attribute.String("rpc.response.status_code", code.String()))
	if isServerError(code) {
		span.SetStatus(otelcodes.Error, strings.ToValidUTF8(err.Error(), "\uFFFD"))
	}
	return result, err
}

// isServerError distinguishes cluster failures from rejections, such as for a held key.
func isServerError(code codes.Code) bool {
	switch code {
	case codes.Unknown, codes.DeadlineExceeded, codes.Internal, codes.Unavailable, codes.DataLoss:
		return true
	default:
		return false
	}
}

// entry adds two child spans to the request in ctx: one until a quorum committed its log entry, and
// one until this node applied it.
func (t *Tracer) entry(ctx context.Context, e raftnet.EntryTimes) {
	if !trace.SpanContextFromContext(ctx).IsSampled() {
		return
	}
	attributes := trace.WithAttributes(
		attribute.Int64("leasenode.log_index", int64(e.Index)),
		attribute.Int("leasenode.batch_size", e.Mutations))
	_, commit := t.tracer.Start(ctx, "commit", trace.WithTimestamp(e.Appended), attributes)
	commit.End(trace.WithTimestamp(e.Committed))
	_, apply := t.tracer.Start(ctx, "apply", trace.WithTimestamp(e.Committed), attributes)
	apply.End(trace.WithTimestamp(e.Applied))
}

// loggedExporter logs when exports start to fail and when they recover. It needs no lock, because
// the SDK exports one batch at a time.
type loggedExporter struct {
	sdktrace.SpanExporter
	logger   hclog.Logger
	endpoint string
	ctx      context.Context // canceled by abort, which interrupts exports
	abort    context.CancelFunc
	failing  bool
}

// ExportSpans implements [sdktrace.SpanExporter].
func (e *loggedExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unbind := context.AfterFunc(e.ctx, cancel)
	defer unbind()
	err := e.SpanExporter.ExportSpans(ctx, spans)
	switch {
	case err != nil && !e.failing:
		e.logger.Warn("trace export failed; dropping spans", "endpoint", e.endpoint, "error", err)
	case err == nil && e.failing:
		e.logger.Info("trace export recovered", "endpoint", e.endpoint)
	}
	e.failing = err != nil
	return nil // the SDK would log the error again
}
