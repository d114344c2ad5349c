package web

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
)

// Calls executes client calls on a node.
type Calls interface {
	grpc.ClientConnInterface
	// Begin returns the context for the calls of r. The caller must call end after writing the
	// response. Begin and the calls add headers to response.
	Begin(r *http.Request, response http.Header) (ctx context.Context, end func())
	// AdmitBody decides from the headers of r whether its body may be read. reserve accounts for
	// bytes of the body, until release is called.
	AdmitBody(r *http.Request, response http.Header) (reserve func(bytes int) error, release func(), err error)
	// Watch calls send for each message until ctx is done, the node ends the watch, or send fails.
	Watch(ctx context.Context, r *leasepb.WatchRequest, send func(*leasepb.WatchResponse) error) error
}

// Config configures a [Handler].
type Config struct {
	Calls Calls
	// Origins lists the other origins that may call the API from a browser, such as
	// "https://leases.example.org".
	Origins []string
	// Hosts are the names of the node, in addition to those of Origins: see [RestrictHosts].
	Hosts []string
	// Page serves all paths outside the API. It may be nil.
	Page http.Handler
}

// writeTimeout limits each write of a response.
const writeTimeout = 30 * time.Second

// Handler serves the HTTP API.
type Handler struct {
	calls    Calls
	queries  queries // validates query parameters
	gateway  http.Handler
	requests *requests    // those in flight, for Close
	all      http.Handler // the router with its middleware
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.all.ServeHTTP(w, r) }

// Close cancels all requests and watches, waits for them, and rejects new ones. If a client is not
// reading, it may block until the connection is closed.
func (h *Handler) Close() { h.requests.close() }

// New returns a handler, or an error if an origin is invalid. It starts no goroutine.
func New(c Config) (*Handler, error) {
	origins, err := newOrigins(c.Origins)
	if err != nil {
		return nil, err
	}

	queries, queriesErr := newQueries()
	gateway, gatewayErr := newGateway(c.Calls)
	if err := errors.Join(queriesErr, gatewayErr); err != nil {
		return nil, fmt.Errorf("serve HTTP: %w", err)
	}

	h := &Handler{calls: c.Calls, queries: queries, gateway: gateway, requests: newRequests()}
	mux := http.NewServeMux()
	mux.HandleFunc("/v1/", h.call)
	mux.HandleFunc("GET /v1/watch", h.watch)
	mux.HandleFunc("GET /ui/leaders", h.leaders)
	mux.HandleFunc("GET /openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(openAPI)
	})

	if c.Page != nil {
		mux.Handle("/", c.Page)
	}
	hosts := slices.Concat(c.Hosts, origins.hosts)
	guard := func(next http.Handler) http.Handler { return origins.guard(RestrictHosts(hosts, next)) }
	// The layers are built from the inside out.
	tracked := h.requests.counted(mux)
	guarded := guard(tracked)
	h.all = &bodyBufferer{next: guarded, guard: guard, calls: c.Calls}
	return h, nil
}

// newGateway returns the generated gateway, which translates each JSON request to a gRPC call on calls.
func newGateway(calls Calls) (http.Handler, error) {
	onError := func(
		_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error,
	) {
		writeFailure(w, r, err)
	}

	onNoRoute := func(
		_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int,
	) {
		writeNoRoute(w, r, code)
	}

	gateway := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, jsonCodec{}),
		runtime.WithErrorHandler(onError),
		runtime.WithRoutingErrorHandler(onNoRoute),
		// By default, the gateway lets some headers change what a request does.
		runtime.WithIncomingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithDisableHTTPMethodOverride(),
		runtime.WithDisablePathLengthFallback(),
		runtime.WithWriteContentLength(),
	)

	conn := gatewayConn{calls}
	err := errors.Join(
		RegisterLeaseServiceHandlerClient(context.Background(), gateway, leasepb.NewLeaseServiceClient(conn)),
		RegisterClusterServiceHandlerClient(context.Background(), gateway, leasepb.NewClusterServiceClient(conn)),
		gateway.HandlePath(http.MethodPost, pingPath, ping),
	)
	return gateway, err
}

// pingPath is where a client has its connection authenticated, and keeps it from becoming idle.
const pingPath = "/v1/ping"

// ping responds to a request that [bodyBufferer] has authenticated. It makes no call, so it needs no permission, and
// does not count as load.
func ping(w http.ResponseWriter, _ *http.Request, _ map[string]string) {
	w.Header().Set("Content-Type", jsonType)
	_, _ = w.Write([]byte("{}")) // fails only if the client is gone
}

// call serves all requests but watches.
func (h *Handler) call(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	ctx, end := h.calls.Begin(r, w.Header())
	defer end()
	if err := h.queries.check(r); err != nil {
		writeFailure(w, r, err)
		return
	}
	// The gateway would turn this header into a deadline. An HTTP client times out by closing its connection
	// instead.
	r.Header.Del("Grpc-Timeout")
	// Treat every body as JSON, even though "curl -d" labels it as a form.
	r.Header.Set("Content-Type", jsonType)
	h.gateway.ServeHTTP(quietWriter{w}, r.WithContext(ctx))
}

// gatewayConn is the connection of the generated gateway.
type gatewayConn struct{ grpc.ClientConnInterface }

// Invoke implements [grpc.ClientConnInterface]. The gateway copies the Authorization header into the outgoing
// gRPC metadata. Invoke drops that, or a follower that forwards the call would send the client's token to the
// leader.
func (c gatewayConn) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	err := c.ClientConnInterface.Invoke(metadata.NewOutgoingContext(ctx, nil), method, request, response)
	if r, ok := response.(interface{ GetLeader() *leasepb.Leader }); ok && r.GetLeader() != nil {
		r.GetLeader().AppliedIndex = nil // over HTTP, Calls reports this in a header instead of the body
	}
	return err
}

// quietWriter hides client disconnects from the gateway, which would log them as errors.
type quietWriter struct{ http.ResponseWriter }

// Write implements [io.Writer].
func (w quietWriter) Write(data []byte) (int, error) {
	_, _ = w.ResponseWriter.Write(data)
	return len(data), nil
}

// deadlineWriter times out clients that do not read.
type deadlineWriter struct {
	http.ResponseWriter
	control *http.ResponseController
}

// Unwrap is for [http.ResponseController].
func (w deadlineWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Write implements [io.Writer].
func (w deadlineWriter) Write(data []byte) (int, error) {
	_ = w.control.SetWriteDeadline(time.Now().Add(writeTimeout)) // only test servers lack deadlines
	return w.ResponseWriter.Write(data)
}
