package web

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/webpb"
)

// Calls makes the calls of clients at a node.
type Calls interface {
	grpc.ClientConnInterface
	// Begin returns a context for the calls that r needs. The caller has to call end when the
	// answer to r is written. Begin and the calls add headers to response.
	Begin(r *http.Request, response http.Header) (ctx context.Context, end func())
	// ReserveBody accounts for bytes of the body of r, until release is called.
	ReserveBody(r *http.Request, bytes int) (release func(), err error)
	// Watch watches until ctx or the node ends it. It calls send with each message; an error of
	// send ends the watch.
	Watch(ctx context.Context, r *leasepb.WatchRequest, send func(*leasepb.WatchResponse) error) error
}

// Config configures the interface.
type Config struct {
	Calls Calls
	// Origins are those whose pages may call the interface in a browser, besides the node's own:
	// "https://leases.example.org".
	Origins []string
	// Hosts are the names of the node, in addition to those of Origins: see [RestrictHosts].
	Hosts []string
	// Page serves all paths that are not of the interface; nil for none.
	Page http.Handler
}

// writeTimeout is how long a client may take to read a part of an answer.
const writeTimeout = 30 * time.Second

// Handler is the interface.
type Handler struct {
	calls    Calls
	queries  queries
	gateway  http.Handler
	requests *requests
	all      http.Handler // what is above, and what a browser may do
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.all.ServeHTTP(w, r) }

// Close ends the requests in progress, watches included, and returns when they have ended. That can
// take until their connections are closed, if clients do not read. Further requests are refused.
func (h *Handler) Close() { h.requests.close() }

// New returns the interface. It has no goroutine of its own. An error means that an origin is
// none.
func New(c Config) (*Handler, error) {
	origins, err := newOrigins(c.Origins)
	if err != nil {
		return nil, err
	}
	gateway := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, jsonCodec{}),
		runtime.WithErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
			writeFailure(w, r, err)
		}),
		runtime.WithRoutingErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int) {
			writeNoCall(w, r, code)
		}),
		// These headers would change what a request does.
		runtime.WithIncomingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithDisableHTTPMethodOverride(), runtime.WithDisablePathLengthFallback(),
		runtime.WithWriteContentLength(),
	)
	if err := webpb.RegisterWebServiceHandlerServer(context.Background(), gateway, newService(c.Calls)); err != nil {
		return nil, fmt.Errorf("serve HTTP: %w", err)
	}
	h := &Handler{calls: c.Calls, queries: newQueries(), gateway: gateway, requests: newRequests()}
	mux := http.NewServeMux()
	mux.HandleFunc("/v1/", h.call)
	mux.HandleFunc("GET /v1/watch", h.watch)
	mux.HandleFunc("GET /openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, webpb.OpenAPI())
	})
	if c.Page != nil {
		mux.Handle("/", c.Page)
	}
	h.all = &bodies{next: origins.guard(RestrictHosts(slices.Concat(c.Hosts, origins.hosts), h.requests.counted(mux))), calls: c.Calls}
	return h, nil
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
	r.Header.Del("Grpc-Timeout")           // a client that has no more time closes its connection
	r.Header.Set("Content-Type", jsonType) // whatever curl calls it
	h.gateway.ServeHTTP(quietWriter{w}, r.WithContext(ctx))
}

// quietWriter keeps from the gateway that a client has gone, which it would log as an error.
type quietWriter struct{ http.ResponseWriter }

// Write implements [io.Writer].
func (w quietWriter) Write(data []byte) (int, error) {
	_, _ = w.ResponseWriter.Write(data)
	return len(data), nil
}

// deadlineWriter gives up clients that do not read.
type deadlineWriter struct {
	http.ResponseWriter
	control *http.ResponseController
}

// Unwrap is for [http.ResponseController].
func (w deadlineWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Write implements [io.Writer].
func (w deadlineWriter) Write(data []byte) (int, error) {
	_ = w.control.SetWriteDeadline(time.Now().Add(writeTimeout)) // a server without deadlines is one of a test
	return w.ResponseWriter.Write(data)
}
