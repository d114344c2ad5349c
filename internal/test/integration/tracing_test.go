package integration_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// sampled is the traceparent of a span that is recorded.
const sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// receiver is a collector that keeps what it gets.
type receiver struct {
	collector.UnimplementedTraceServiceServer
	endpoint string

	mu    sync.Mutex
	spans []received
}

// received is a span and the node it is of; empty for that of a client.
type received struct {
	*tracepb.Span
	node string
}

func startReceiver(t testing.TB) *receiver {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &receiver{endpoint: "http://" + ln.Addr().String()}
	server := grpc.NewServer()
	collector.RegisterTraceServiceServer(server, r)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(ln) }()
	t.Cleanup(func() { server.Stop(); <-served })
	return r
}

// Export implements collector.TraceServiceServer.
func (r *receiver) Export(_ context.Context, req *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, from := range req.GetResourceSpans() {
		id := ""
		for _, a := range from.GetResource().GetAttributes() {
			if a.GetKey() == "service.instance.id" && strings.HasPrefix(a.GetValue().GetStringValue(), "n") {
				id = a.GetValue().GetStringValue()
			}
		}
		for _, scope := range from.GetScopeSpans() {
			for _, span := range scope.GetSpans() {
				r.spans = append(r.spans, received{span, id})
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// path returns what the span of that name and all above it are, from the top, as "name@node";
// empty if one of them has not come.
func (r *receiver) path(name string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := slices.IndexFunc(r.spans, func(s received) bool { return s.Name == name })
	var path []string
	for at >= 0 {
		span := r.spans[at]
		path = append(path, span.Name+"@"+span.node)
		if len(span.ParentSpanId) == 0 {
			slices.Reverse(path)
			return strings.Join(path, " ")
		}
		at = slices.IndexFunc(r.spans, func(s received) bool {
			return string(s.SpanId) == string(span.ParentSpanId) && string(s.TraceId) == string(span.TraceId)
		})
	}
	return ""
}

// traces returns how many traces the spans are of.
func (r *receiver) traces() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	ids := map[string]bool{}
	for _, s := range r.spans {
		ids[string(s.TraceId)] = true
	}
	return len(ids)
}

// TestANodeStopsWithoutItsCollector holds that a collector which is not there costs its spans and
// a line in the log, and that nothing goes on when the node has stopped: TestMain looks for that.
func TestANodeStopsWithoutItsCollector(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	c := newCluster(t, 1)
	c.change = func(cfg *node.Config, deps *node.Deps) {
		cfg.OTLPEndpoint = "http://127.0.0.1:1"
		deps.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})
	}
	c.startAll()
	traced, err := nodetest.Dial(c.APIs, client.WithTraceparent(func(context.Context) string { return sampled }))
	if err != nil {
		t.Fatal(err)
	}
	defer traced.Close()
	if _, err := traced.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute}); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if n := strings.Count(log.String(), "trace export failed"); n != 1 {
		t.Errorf("the log says it %d times, want once:\n%s", n, &log)
	}
}

// TestAnAcquireIsOneTrace acquires through a follower, on a call stream and waiting, which is a
// unary call, and looks for the way of each from the client to the state machine of the leader.
// Calls that nobody traces leave no spans.
func TestAnAcquireIsOneTrace(t *testing.T) {
	t.Parallel()
	for name, wait := range map[string]time.Duration{"on a stream": 0, "waiting": time.Second} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startReceiver(t)
			c := newCluster(t, 3)
			c.change = func(cfg *node.Config, _ *node.Deps) { cfg.OTLPEndpoint = r.endpoint }
			c.startAll()
			leader := c.leader()
			follower := (leader + 1) % len(c.Peers)
			exporter, err := otlptracegrpc.New(t.Context(), otlptracegrpc.WithEndpointURL(r.endpoint))
			if err != nil {
				t.Fatal(err)
			}
			provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))
			client, err := nodetest.Dial([]string{c.APIs[follower]}, client.WithFixedEndpoints(), client.WithTraceparent(func(ctx context.Context) string {
				carrier := propagation.MapCarrier{}
				propagation.TraceContext{}.Inject(ctx, carrier)
				return carrier["traceparent"]
			}))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			ctx, span := provider.Tracer("test").Start(c.within(time.Minute), "acquire")
			_, err = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait})
			span.End()
			if err != nil {
				t.Fatal(err)
			}
			if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "untraced", Owner: "o", TTL: time.Minute}); err != nil {
				t.Fatal(err)
			}
			c.Close() // which sends what is left
			if err := provider.Shutdown(c.within(time.Minute)); err != nil {
				t.Fatal(err)
			}
			call := "leasenode.v1.LeaseService/Acquire@"
			way := "acquire@ " + call + c.Peers[follower].ID + " " + call + c.Peers[leader].ID
			for _, last := range []string{"commit", "apply"} {
				if got, want := r.path(last), way+" "+last+"@"+c.Peers[leader].ID; got != want {
					t.Errorf("the way to %s is %q, want %q", last, got, want)
				}
			}
			if n := r.traces(); n != 1 {
				t.Errorf("there are %d traces, want 1", n)
			}
		})
	}
}
