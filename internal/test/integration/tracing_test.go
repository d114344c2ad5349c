package integration_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// sampled is a W3C traceparent header: version, trace ID, span ID and flags. The flags 01 ask the node to record the
// request's spans.
const sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// receiver is an OTLP collector that stores spans in memory.
type receiver struct {
	collector.UnimplementedTraceServiceServer
	endpoint string

	mu    sync.Mutex
	spans []received
}

// received is a span and its node, which is empty for a client span.
type received struct {
	*tracepb.Span
	node string
}

func (c *cluster) startReceiver() *receiver {
	t := c.t
	t.Helper()
	ln, err := c.Network().Listen("127.0.0.1:0")
	require.NoError(t, err)
	r := &receiver{endpoint: "http://" + ln.Addr().String()}
	server := grpc.NewServer()
	collector.RegisterTraceServiceServer(server, r)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(ln)
	}()
	t.Cleanup(func() {
		c.Close() // the nodes flush their spans
		server.Stop()
		<-served
	})
	return r
}

// Export implements collector.TraceServiceServer.
func (r *receiver) Export(
	_ context.Context,
	req *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, from := range req.GetResourceSpans() {
		id := ""
		for _, a := range from.GetResource().GetAttributes() {
			// Only a node has an instance ID such as "n1". For the client, id stays empty.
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

// path returns the spans from the root to the named one, each as "name@node", or "" if one is missing.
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

// traces returns the number of distinct traces.
func (r *receiver) traces() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	ids := map[string]bool{}
	for _, s := range r.spans {
		ids[string(s.TraceId)] = true
	}
	return len(ids)
}

// Nothing listens on the collector's port. The node must still serve a traced request, and log the failed export only
// once. TestMain checks that the exporter stops.
func TestTracingToleratesUnreachableCollector(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		c := newCluster(t, 1)
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			cfg.OTLPEndpoint = "http://127.0.0.1:1"
			deps.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})
		}
		c.startAll()
		traced, err := c.Dial(c.APIs, client.WithTraceparent(func(context.Context) string { return sampled }))
		require.NoError(t, err)
		defer traced.Close()
		_, err = traced.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
		require.NoError(t, err)
		c.Close()
		if n := strings.Count(log.String(), "trace export failed"); n != 1 {
			t.Errorf("the failure was logged %d times, want once:\n%s", n, &log)
		}
	})
}

// A trace runs from the client through a follower to the leader's state machine, for streamed and
// unary calls. Unsampled requests produce no spans.
func TestTracingFollowsForwardedAcquire(t *testing.T) {
	t.Parallel()
	// The client sends a plain acquire on a stream, and one that may wait as a unary call.
	for name, wait := range map[string]time.Duration{"on a stream": 0, "waiting": time.Second} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				r := c.startReceiver()
				c.configure = func(cfg *node.Config, _ *node.Deps) { cfg.OTLPEndpoint = r.endpoint }
				c.startAll()
				leader := c.leader()
				follower := (leader + 1) % len(c.Peers)
				exporter, err := otlptracegrpc.New(t.Context(), otlptracegrpc.WithEndpointURL(r.endpoint),
					otlptracegrpc.WithDialOption(grpc.WithContextDialer(c.Network().Dial)))
				require.NoError(t, err)
				provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))
				// This client calls only the follower, and sends the span of each request's context along.
				client, err := c.Dial([]string{c.APIs[follower]}, client.WithFixedEndpoints(), client.WithTraceparent(func(ctx context.Context) string {
					carrier := propagation.MapCarrier{}
					propagation.TraceContext{}.Inject(ctx, carrier)
					return carrier["traceparent"]
				}))
				require.NoError(t, err)
				defer client.Close()
				ctx, span := provider.Tracer("test").Start(c.within(time.Minute), "acquire")
				_, err = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait})
				span.End()
				require.NoError(t, err)
				// This request's context has only a timeout and no span, so it must not add a second trace.
				_, err = client.Acquire(c.within(time.Minute), lease.AcquireRequest{
					Key:   "untraced",
					Owner: "o",
					TTL:   time.Minute,
				})
				if err != nil {
					t.Fatal(err)
				}
				c.Close() // flushes the spans
				require.NoError(t, provider.Shutdown(c.within(time.Minute)))
				// The expected path is the test's own span, the call on the follower, the forwarded call on the leader,
				// and then the leader's commit or apply.
				call := "leasenode.v1.LeaseService/Acquire@"
				parents := "acquire@ " + call + c.Peers[follower].ID + " " + call + c.Peers[leader].ID
				for _, last := range []string{"commit", "apply"} {
					if got, want := r.path(last), parents+" "+last+"@"+c.Peers[leader].ID; got != want {
						t.Errorf("path to %s = %q, want %q", last, got, want)
					}
				}
				if n := r.traces(); n != 1 {
					t.Errorf("there are %d traces, want 1", n)
				}
			})
		})
	}
}

// BenchmarkAcquire measures the cost of tracing for client and node together: disabled, enabled but
// not sampled, and sampled. A single caller keeps allocations repeatable.
func BenchmarkAcquire(b *testing.B) {
	for _, c := range []struct {
		name      string
		collector bool
		parent    string
	}{{"off", false, ""}, {"untraced", true, ""}, {"traced", true, sampled}} {
		b.Run(c.name, func(b *testing.B) {
			nodes := newRealCluster(b, 1)
			r := nodes.startReceiver()
			if c.collector {
				nodes.configure = func(cfg *node.Config, _ *node.Deps) { cfg.OTLPEndpoint = r.endpoint }
			}
			nodes.startAll()
			var options []client.Option
			if c.parent != "" {
				options = append(options, client.WithTraceparent(func(context.Context) string { return c.parent }))
			}
			store, err := nodes.Dial(nodes.APIs, options...)
			if err != nil {
				b.Fatal(err)
			}
			defer store.Close()
			acquireEach(b, store)
		})
	}
}

func acquireEach(b *testing.B, store lease.Store) {
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		req := lease.AcquireRequest{Key: fmt.Sprintf("k%d", i), Owner: "o", TTL: time.Minute}
		if _, err := store.Acquire(b.Context(), req); err != nil {
			b.Fatal(err)
		}
	}
}
