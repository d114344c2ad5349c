package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/pprof"
	"runtime/debug"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/server/web"
)

// httpHeaderTimeout limits the time for the TLS handshake and for reading request headers.
const httpHeaderTimeout = 10 * time.Second

// httpHeaderBytes limits request headers and HTTP/2 frames, which are buffered before authentication.
// It is enough for the longest valid URL.
const httpHeaderBytes = 16 << 10

// httpIdleTimeout is how long a connection may wait for its next request.
const httpIdleTimeout = 2 * time.Minute

// serveMetrics serves metrics, profiles and health checks, over TLS if configured. Health checks need
// no authentication, because probes have no credentials.
func (n *Node) serveMetrics(self api.Node) {
	if n.listeners.metrics == nil {
		return
	}
	listener := n.listeners.metrics
	if config := n.httpTLS("http/1.1"); config != nil {
		listener = tls.NewListener(listener, config)
	}
	n.metricsServer = n.httpServer("metrics", n.metricsHandler(api.NewHTTPGuard(self)))
	n.metricsServer.ReadTimeout = httpHeaderTimeout // no handler reads a body, but the server drains it
	n.wg.Go(func() { n.serveUntilStopped("metrics", func() error { return n.metricsServer.Serve(listener) }) })
}

// httpTLS returns nil on a node without TLS. Client certificates are optional in the handshake,
// because each request is authorized separately.
func (n *Node) httpTLS(protocols ...string) *tls.Config {
	if n.certificates == nil {
		return nil
	}
	return n.certificates.Server(func() bool { return true }, protocols...)
}

func (n *Node) httpServer(name string, handler http.Handler) *http.Server {
	return &http.Server{
		Handler: exitOnPanic(handler, n.deps.Exit), ReadHeaderTimeout: httpHeaderTimeout, IdleTimeout: httpIdleTimeout,
		MaxHeaderBytes: httpHeaderBytes, HTTP2: &http.HTTP2Config{MaxReadFrameSize: httpHeaderBytes},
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
				panic(http.ErrAbortHandler) // exit returns in an in-process node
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
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := n.health.NotReady(); err != nil {
			writeText(w, http.StatusServiceUnavailable, err.Error()+"\n")
			return
		}
		writeText(w, http.StatusOK, "ok\n")
	})
	mux.Handle("GET /debug/pprof/", restrict(access.Admin, profiles()))
	return mux
}

// profiles serves the pprof endpoints.
func profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	contended := &contention{}
	mux.Handle("/debug/pprof/block", contended.during(pprof.Handler("block")))
	mux.Handle("/debug/pprof/mutex", contended.during(pprof.Handler("mutex")))
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text))
}
