package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/base/profiles"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/node/internal/webui"
)

// A node has two HTTP servers. serveMetrics starts the one on the metrics port. serveClients starts the one for
// the HTTP API and the web UI, which shares the API port with gRPC.

// httpHeaderTimeout limits the time for the TLS handshake and for reading request headers.
const httpHeaderTimeout = 10 * time.Second

// httpHeaderBytes limits request headers and HTTP/2 frames, which are buffered before authentication.
// It is enough for the longest valid URL.
const httpHeaderBytes = 16 << 10

// httpIdleTimeout is how long a connection may wait for its next request.
const httpIdleTimeout = 2 * time.Minute

// serveMetrics serves metrics, profiles and health checks, over TLS if configured. Health checks need
// no authentication, because probes have no credentials.
func (n *Node) serveMetrics(self api.Config) {
	if n.listeners.metrics == nil {
		return
	}
	listener := n.listeners.metrics
	guard := api.NewHTTPGuard(self) // checks each request's credentials and permissions
	n.metricsServer = n.httpServer("metrics", n.metricsHandler(guard))
	if config := n.httpTLS("http/1.1"); config != nil {
		listener = guard.Secure(n.metricsServer, listener, config)
	}
	// No handler reads a request body, but net/http does, to discard it. A client must not be able to stall that
	// forever.
	n.metricsServer.ReadTimeout = httpHeaderTimeout
	n.wg.Go(func() { n.serveUntilStopped("metrics", func() error { return n.metricsServer.Serve(listener) }) })
}

// httpTLS returns the TLS configuration of an HTTP server, or nil on a node without TLS. Client certificates are
// optional in the handshake, because each request is authorized separately.
func (n *Node) httpTLS(protocols ...string) *tls.Config {
	if n.certificates == nil {
		return nil
	}
	allowAnonymous := func() bool { return true }
	return n.certificates.Server(allowAnonymous, protocols...)
}

func (n *Node) httpServer(name string, handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           exitOnPanic(handler, n.deps.Exit),
		ReadHeaderTimeout: httpHeaderTimeout,
		IdleTimeout:       httpIdleTimeout,
		MaxHeaderBytes:    httpHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxReadFrameSize: httpHeaderBytes},
		// These are client errors, such as failed handshakes.
		ErrorLog: n.deps.Logger.Named(name).StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
}

// exitOnPanic calls exit if next panics. net/http would keep serving, although next may have left a
// lock held.
func exitOnPanic(next http.Handler, exit func(error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if p := recover(); p != nil {
				exit(fmt.Errorf("panic in an HTTP handler: %v\n%s", p, debug.Stack()))
				panic(http.ErrAbortHandler) // reached only in tests, where exit does not end the process
			}
		}()
		next.ServeHTTP(w, r)
	})
}

// metricsHandler serves metrics, profiles, liveness (/livez) and readiness (/readyz).
func (n *Node) metricsHandler(guard api.HTTPGuard) http.Handler {
	mux := http.NewServeMux()
	restrict := func(permission access.Permission, next http.Handler) http.Handler {
		return web.RestrictHosts(n.cfg.hosts(), guard.Restrict(permission, next))
	}
	mux.Handle("GET /metrics", restrict(access.Metrics, promhttp.HandlerFor(n.deps.Registry, promhttp.HandlerOpts{})))
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { writeText(w, http.StatusOK, "ok\n") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		if err := n.health.NotReady(); err != nil {
			writeText(w, http.StatusServiceUnavailable, err.Error()+"\n")
			return
		}
		if r.URL.Query().Has("voter") && !n.health.IsVoter() {
			writeText(w, http.StatusServiceUnavailable, "the node is not a voter\n")
			return
		}
		writeText(w, http.StatusOK, "ok\n")
	})
	mux.Handle("GET /debug/pprof/", restrict(access.Admin, profiles.Handler()))
	return mux
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text))
}

// webStopTimeout is how long clients have to read pending responses at shutdown.
const webStopTimeout = time.Second

// webServer serves the HTTP API and the web UI.
type webServer struct {
	*http.Server
	handler *web.Handler
}

// serveClients serves gRPC and HTTP on the API port. The web UI's files and the API description
// need no authentication.
func (n *Node) serveClients(public *api.PublicServer) error {
	gateway := public.Gateway // passes HTTP requests to the gRPC service
	handler, err := web.New(web.Config{
		Calls:   gateway,
		Origins: n.cfg.WebOrigins,
		Hosts:   n.cfg.hosts(),
		Page:    webui.New(),
	})
	if err != nil {
		return err
	}
	// port divides the API port's traffic between two listeners, for gRPC and for HTTP. Stopping the servers
	// closes it.
	port := api.OpenPort(n.listeners.api, gateway, n.httpTLS("h2", "http/1.1"))
	server := n.httpServer("web", handler)
	gateway.Configure(server)
	n.web = &webServer{server, handler}
	n.wg.Go(func() { n.serveUntilStopped("gRPC", func() error { return public.Serve(port.GRPC()) }) })
	n.wg.Go(func() { _ = server.Serve(port.HTTP()) }) // the gRPC server reports the port's errors
	return nil
}

// close cancels all requests, and waits for their handlers. A handler can be stuck writing to a client that does
// not read, so the connections are closed after webStopTimeout at the latest.
func (s *webServer) close() error {
	forceClose := time.AfterFunc(webStopTimeout, func() { _ = s.Close() })
	defer forceClose.Stop()
	s.handler.Close()
	// The handlers have returned. Allow a moment for their last responses to be sent.
	ctx, cancel := context.WithTimeout(context.Background(), webStopTimeout/10)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return errors.Join(err, s.Close())
	}
	return s.Close()
}
