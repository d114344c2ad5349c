package node

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/server/web"
)

// httpHeaderTimeout bounds the TLS handshake and the header of a request by HTTP.
const httpHeaderTimeout = 10 * time.Second

// httpIdleTimeout is how long a connection may wait for its next request.
const httpIdleTimeout = 2 * time.Minute

// serveHTTP serves metrics, profiles and health checks, with the certificate for clients if the
// node has one. Who has none reaches the health checks only, since probes have none.
func (n *Node) serveHTTP(parts api.Node) {
	if n.listeners.http == nil {
		return
	}
	listener := n.secured(n.listeners.http, "http/1.1")
	n.http = n.httpServer("http", n.httpHandler(api.NewHTTPGuard(parts)))
	n.joined.Go(func() { n.serveUntilStopped("HTTP", func() error { return n.http.Serve(listener) }) })
}

// secured returns ln with TLS, if the node has a certificate for clients. They need none for the
// handshake: what a client may do is decided for each request.
func (n *Node) secured(ln net.Listener, protocols ...string) net.Listener {
	if n.certificates == nil {
		return ln
	}
	return tls.NewListener(ln, n.certificates.Server(func() bool { return true }, protocols...))
}

func (n *Node) httpServer(name string, handler http.Handler) *http.Server {
	return &http.Server{
		Handler: handler, ReadHeaderTimeout: httpHeaderTimeout, IdleTimeout: httpIdleTimeout,
		// What it has to say is about clients: failed handshakes and the like.
		ErrorLog: n.parts.Logger.Named(name).StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
}

// httpHandler serves metrics, profiles, and two health checks: /livez says that the
// process runs, /readyz that this node is ready, or why it is not.
func (n *Node) httpHandler(guard api.HTTPGuard) http.Handler {
	mux := http.NewServeMux()
	restrict := func(right access.Permission, next http.Handler) http.Handler {
		return web.RestrictHosts(n.cfg.hosts(), guard.Restrict(right, next))
	}
	mux.Handle("GET /metrics", restrict(access.Metrics, promhttp.HandlerFor(n.parts.Registry, promhttp.HandlerOpts{})))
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

// profiles serves what "go tool pprof" reads.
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
