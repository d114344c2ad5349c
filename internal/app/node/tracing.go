package node

import (
	"context"
	"errors"
	"fmt"
	"net/url"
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

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

const (
	traceparent = "traceparent"
	// samplerEnv chooses, by the rules of OpenTelemetry, which calls are traced.
	samplerEnv = "OTEL_TRACES_SAMPLER"
	// lastSpans bounds how long a stop waits for the collector to take what is left.
	lastSpans = 2 * time.Second
)

// tracing sends to a collector what this node does for calls that are traced. It is nil without
// [Config.OTLPEndpoint], and then nothing is called for a call or an entry.
type tracing struct {
	provider *sdktrace.TracerProvider
	exporter *loggedExporter
	tracer   trace.Tracer
	format   propagation.TraceContext
}

// openTracing starts sending, if the node has a collector. It does not wait for that, and spans
// are dropped while it does not take them.
func (n *Node) openTracing(ctx context.Context) (err error) {
	if n.cfg.OTLPEndpoint != "" {
		n.tracing, err = newTracing(ctx, n.cfg, n.parts.Logger.Named("trace"))
	}
	return err
}

func newTracing(ctx context.Context, cfg Config, logger hclog.Logger) (*tracing, error) {
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(cfg.OTLPEndpoint))
	if err != nil {
		return nil, fmt.Errorf("trace to %s: %w", cfg.OTLPEndpoint, err)
	}
	self, err := resource.New(ctx,
		resource.WithAttributes(attribute.String("service.name", "leasenode"), attribute.String("service.instance.id", cfg.ID)),
		resource.WithFromEnv())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("trace: %w", err), exporter.Shutdown(ctx))
	}
	logged := &loggedExporter{SpanExporter: exporter, logger: logger, endpoint: cfg.OTLPEndpoint}
	logged.ctx, logged.giveUp = context.WithCancel(context.Background())
	options := []sdktrace.TracerProviderOption{sdktrace.WithResource(self), sdktrace.WithBatcher(logged)}
	if os.Getenv(samplerEnv) == "" { // a node begins no traces, and is part of those of clients
		options = append(options, sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())))
	}
	provider := sdktrace.NewTracerProvider(options...)
	return &tracing{provider: provider, exporter: logged, tracer: provider.Tracer("github.com/leasenode/leasenode")}, nil
}

// close sends what is left, for [lastSpans] at most, and returns when nothing is sent any more.
func (t *tracing) close() error {
	if t == nil {
		return nil
	}
	defer t.exporter.giveUp()
	defer time.AfterFunc(lastSpans, t.exporter.giveUp).Stop()
	// With a context that ends, the SDK would return and go on behind it.
	if err := t.provider.Shutdown(context.Background()); err != nil {
		return fmt.Errorf("stop tracing: %w", err)
	}
	return nil
}

// calls returns what traces calls.
func (t *tracing) calls() grpc.UnaryServerInterceptor {
	if t == nil {
		return nil
	}
	return t.call
}

// entries returns what traces log entries.
func (t *tracing) entries() func(context.Context, raftnet.EntryTimes) {
	if t == nil {
		return nil
	}
	return t.entry
}

// call is a span for each call, below that of the caller. What the call has this node ask
// of another is below it in turn.
func (t *tracing) call(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	from := propagation.MapCarrier{traceparent: wire.ReceivedTraceparent(ctx)}
	ctx, span := t.tracer.Start(t.format.Extract(ctx, from), info.FullMethod[1:], trace.WithSpanKind(trace.SpanKindServer))
	defer span.End()
	if !span.IsRecording() {
		return handle(ctx, req)
	}
	// What is no key would make the whole batch of spans unreadable, or too large.
	if r, ok := req.(interface{ GetKey() []byte }); ok && lease.ValidateKey(string(r.GetKey())) == nil {
		span.SetAttributes(attribute.String("leasenode.key", string(r.GetKey())))
	}
	to := propagation.MapCarrier{}
	t.format.Inject(ctx, to)
	result, err := handle(wire.WithTraceparent(ctx, to[traceparent]), req)
	code := status.Code(err)
	span.SetAttributes(attribute.String("rpc.response.status_code", code.String()))
	if failed(code) {
		span.SetStatus(otelcodes.Error, strings.ToValidUTF8(err.Error(), "\uFFFD"))
	}
	return result, err
}

// failed reports whether an answer with that code is the cluster's failure: a rejection, such as
// of a key that is held, is none.
func failed(code codes.Code) bool {
	switch code {
	case codes.Unknown, codes.DeadlineExceeded, codes.Internal, codes.Unavailable, codes.DataLoss:
		return true
	default:
		return false
	}
}

// entry is two spans below that of the call under ctx: until its log entry was on a majority of
// the nodes, and until the state machine of this one had applied it.
func (t *tracing) entry(ctx context.Context, e raftnet.EntryTimes) {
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

// loggedExporter says in the node's log when spans are lost, once until some are taken again.
// The SDK exports one batch at a time.
type loggedExporter struct {
	sdktrace.SpanExporter
	logger   hclog.Logger
	endpoint string
	ctx      context.Context // ends with giveUp, and everything that is being sent with it
	giveUp   context.CancelFunc
	failing  bool
}

// ExportSpans implements [sdktrace.SpanExporter].
func (e *loggedExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.ctx, cancel)()
	err := e.SpanExporter.ExportSpans(ctx, spans)
	switch {
	case err != nil && !e.failing:
		e.logger.Warn("the collector does not take spans, which are dropped", "endpoint", e.endpoint, "error", err)
	case err == nil && e.failing:
		e.logger.Info("the collector takes spans again", "endpoint", e.endpoint)
	}
	e.failing = err != nil
	return nil // the SDK would write it to the log of the process
}

// ValidateCollector returns why no traces can be sent to endpoint; nil if they can, or if it is
// empty.
func ValidateCollector(endpoint string) error {
	if endpoint == "" {
		return nil
	}
	at, err := url.Parse(endpoint)
	if err != nil || at.Scheme != "http" && at.Scheme != "https" || at.Hostname() == "" || at.Port() == "" || at.Path != "" {
		return fmt.Errorf("%q is not the URL of a collector: write http://host:4317, or https:// for TLS", endpoint)
	}
	return nil
}
