// Package sidecar implements "leasenode proxy", which owns keys for an HTTP application in another
// process. Packages ondemand and httproute place and route the keys. This one decides what the proxy
// knows about the application:
//
//   - It is done with a request when the response is complete (exchange.go).
//   - It is done with a key when the stop callback succeeds (instance.go).
//   - It is done with all keys when its processes have exited (application.go).
//
// A client that leaves, a refused connection and a failed health check prove none of that. Start
// with [Run]. docs/guides/proxy.md states the guarantees.
package sidecar

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/holdermetrics"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

const (
	// retryInterval is the time between health checks of an application that is not serving.
	retryInterval = 50 * time.Millisecond
	// stopTimeout is how long keys have to stop at shutdown, after [Config.DrainTimeout].
	stopTimeout = 10 * time.Second
	// clientTimeout limits an upload, and an idle connection. Load balancers keep theirs for up to 10 min.
	clientTimeout = 15 * time.Minute
	// ballastBytes is added to the live heap, which is otherwise so small that it is collected every few
	// hundred requests. Unlike a higher GOGC, it costs the same memory with any number of keys.
	ballastBytes = 16 << 20
)

type proxy struct {
	*Config
	store        ondemand.Store
	key          keyFunc
	app          *application
	certificates *tlsfiles.Source // nil without TLS
	reverse      httputil.ReverseProxy
	server       *http.Server
	serving      context.Context // until shutdown begins
	fail         context.CancelCauseFunc
	current      atomic.Pointer[instance] // not nil once the server runs
	healthy      atomic.Bool
	tasks        sync.WaitGroup // they end with the application or the servers
}

// Run serves until ctx ends or the command exits, and then shuts down. If the command fails, the error
// is a [*supervisor.ExitError].
func Run(ctx context.Context, store ondemand.Store, c Config) error {
	p, err := newProxy(store, &c)
	if err != nil {
		return err
	}
	defer runtime.KeepAlive(make([]byte, ballastBytes))
	defer p.tasks.Wait()
	p.serving, p.fail = context.WithCancelCause(context.Background())
	defer p.fail(nil)
	defer context.AfterFunc(ctx, func() { p.fail(nil) })()
	if c.MetricsAddr != "" {
		server := p.newServer(c.MetricsAddr, p.metricsHandler())
		defer server.Close()
		if err := p.listen(server); err != nil {
			return err
		}
	}
	if p.awaitCluster() {
		err = p.run()
	}
	if cause := context.Cause(p.serving); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

func newProxy(store ondemand.Store, c *Config) (*proxy, error) {
	key, err := parseKey(c.Key)
	if err := errors.Join(err, c.validate()); err != nil {
		return nil, err
	}
	p := &proxy{Config: c, store: store, key: key}
	p.server = p.newServer(c.Listen, p)
	p.reverse = httputil.ReverseProxy{
		Rewrite: p.rewrite, ErrorHandler: p.respondForApplication, ErrorLog: p.server.ErrorLog,
		BufferPool: &buffers{sync.Pool{New: func() any { return new(buffer) }}},
	}
	if c.TLS.Set() {
		if p.certificates, err = tlsfiles.Open(c.TLS, func(err error) { c.Log.Error("cannot reload the certificates", "error", err) }); err != nil {
			return nil, err
		}
		p.server.TLSConfig = p.certificates.Server(func() bool { return true }, "h2", "http/1.1")
	}
	return p, c.checkPorts()
}

func (p *proxy) newServer(address string, h http.Handler) *http.Server {
	return &http.Server{
		Addr: address, Handler: h, ErrorLog: slog.NewLogLogger(p.Log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: 10 * time.Second, ReadTimeout: clientTimeout, MaxHeaderBytes: 64 << 10,
		HTTP2: &http.HTTP2Config{WriteByteTimeout: 10 * time.Second},
	}
}

func (p *proxy) listen(server *http.Server) error {
	listener, err := net.Listen("tcp", server.Addr)
	if err != nil {
		return err
	}
	p.tasks.Go(func() {
		if server.TLSConfig != nil {
			p.fail(server.ServeTLS(listener, "", ""))
		} else {
			p.fail(server.Serve(listener))
		}
	})
	return nil
}

// awaitCluster reports whether the cluster has responded. A rejection is final.
func (p *proxy) awaitCluster() bool {
	for p.serving.Err() == nil {
		ctx, cancel := context.WithTimeout(p.serving, max(5*time.Second, p.TTL/2)) // a slower cluster cannot sustain a lease
		_, err := p.store.Get(ctx, lease.GetRequest{Key: p.Service + "/"})
		cancel()
		switch code := lease.CodeOf(err); {
		case err == nil:
			return true
		case code == lease.CodeUnavailable, code == lease.CodeExhausted, code == lease.CodeRestoring:
			p.Log.Warn("waiting for the cluster", "error", err)
			await(p.serving, time.After(time.Second))
		default:
			p.fail(err)
		}
	}
	return false
}

// run starts the application, and stops it after its keys.
func (p *proxy) run() error {
	p.app = startApplication(p.Config)
	monitoring, stopMonitoring := context.WithCancel(p.app.present)
	defer stopMonitoring()
	p.tasks.Go(func() { p.monitor(monitoring) })
	p.serveInstances()
	if p.fail(nil); p.app.present.Err() != nil {
		p.Log.Warn("the application has exited", "error", p.app.err)
		if in := p.current.Load(); in != nil {
			<-in.retired
			p.shutDown(in, p.server, p.DrainTimeout+stopTimeout)
		}
		return p.app.err
	}
	p.Log.Info("stopping")
	if in := p.current.Load(); in != nil {
		drained, cancel := context.WithTimeout(p.app.present, p.DrainTimeout+stopTimeout)
		p.tasks.Go(func() {
			defer cancel()
			p.shutDown(in, p.server, p.DrainTimeout+stopTimeout+2*exitTimeout) // outlasts the instance
		})
		// Only the exit of the application can free the keys of unconfirmed requests.
		for began := time.Now(); await(drained, time.After(retryInterval)); {
			if in.unconfirmed.Load() > 0 && in.replica.Metrics().Keys == 0 && in.exchanges.Load() == 0 && (in.passing.Load() == 0 || time.Since(began) > p.DrainTimeout) {
				break
			}
		}
	}
	stopMonitoring()
	return p.app.stop()
}

func (p *proxy) shutDown(in *instance, server *http.Server, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := in.router.Shutdown(ctx, server); err != nil {
		p.Log.Warn("shutdown was not clean", "error", err)
	}
}

// serveInstances begins an instance whenever the application is healthy and has none. The server
// starts with the first, so that load balancers and other proxies find no port before.
func (p *proxy) serveInstances() {
	defer context.AfterFunc(p.app.present, func() { p.fail(nil) })()
	for p.app.awaitHealthy(p.serving) {
		in, err := p.newInstance()
		if err != nil {
			p.fail(err)
			return
		}
		if old := p.current.Swap(in); old != nil {
			p.tasks.Go(func() { p.shutDown(old, &http.Server{}, stopTimeout) })
		} else if err := p.listen(p.server); err != nil {
			p.fail(err)
			return
		}
		p.Log.Info("serving", "address", in.replica.Address(), "upstream", p.Upstream, "service", p.Service)
		if p.app.isExposed() {
			p.Log.Warn("the application listens on all addresses, so callers can bypass the proxy and forge its headers; bind it to 127.0.0.1")
		}
		if !await(p.serving, in.retired) {
			return
		}
	}
}

func (p *proxy) newInstance() (in *instance, err error) {
	in = &instance{app: p.app, retired: make(chan struct{}), metrics: prometheus.NewRegistry()}
	in.alive, in.end = context.WithCancelCause(p.app.present)
	in.transport, in.starts, in.stops = newTransport(in.dial), make(chan struct{}, maxCallbacks), make(chan struct{}, maxCallbacks)
	config := ondemand.Config[tenant]{
		Service: p.Service, Address: p.address(p.serving), Holder: holder.Config{TTL: p.TTL, Logger: p.Log},
		Start: in.start, IdleTimeout: p.IdleTimeout, DrainTimeout: p.DrainTimeout, MaxKeys: p.MaxKeys,
	}
	if p.Callback != "" {
		config.Work = in.work
		config.Stop = func(_ context.Context, _ *holder.Lease, t *tenant) error { in.stop(t); return nil }
	}
	if in.replica, err = ondemand.New(gate{p.store, in}, config); err != nil {
		return nil, err
	}
	peers := &http.Transport{DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		return (&tls.Dialer{NetDialer: &net.Dialer{Timeout: 5 * time.Second}, Config: p.certificates.Client()}).DialContext(ctx, network, address)
	}}
	if in.router, err = httproute.New(in.replica, httproute.Config{RouteTimeout: max(30*time.Second, 2*p.TTL), Transport: peers, OnError: p.respond}); err != nil {
		return nil, errors.Join(err, in.replica.Shutdown(p.serving))
	}
	in.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.serve(w, r, in, in.router.Route(r.Context())) })
	in.metrics.MustRegister(holdermetrics.NewCollector(in.replica.Holder()), holdermetrics.NewReplicaCollector(in.replica), holdermetrics.NewRouterCollector(in.router))
	p.tasks.Go(func() {
		defer close(in.retired)
		in.retire()
	})
	return in, nil
}

// monitor checks the application's health until ctx ends. Its first start may take any time.
func (p *proxy) monitor(ctx context.Context) {
	overdue := time.AfterFunc(math.MaxInt64, func() {
		err := fmt.Errorf("no health check has passed for %v: the application is failing, or the proxy was paused", p.app.healthTimeout())
		if p.app.kill(err); p.current.Load() != nil {
			p.current.Load().end(err)
		}
	})
	defer overdue.Stop()
	for quietUntil := time.Now().Add(3 * time.Second); ctx.Err() == nil; {
		via, interval := p.app.transport, p.TTL/10
		if in := p.current.Load(); in != nil && in.alive.Err() == nil {
			via = in.transport
		}
		err := p.app.check(ctx, via)
		if p.healthy.Store(err == nil); err == nil || errors.Is(err, syscall.EMFILE) { // which is not its fault
			overdue.Reset(p.app.healthTimeout())
		} else if interval = retryInterval; ctx.Err() == nil && time.Now().After(quietUntil) {
			p.Log.Warn("the application fails its health check; it must listen on --upstream, or else on $PORT", "upstream", p.Upstream, "error", err)
			quietUntil = time.Now().Add(10 * time.Second)
		}
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		case <-p.app.checkNow:
		case <-p.Reload:
			if p.certificates != nil {
				p.certificates.Reload()
			}
		}
	}
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	in := p.current.Load()
	key, err := p.key(r)
	switch key = url.PathEscape(key); {
	case err != nil, key == ".", key == "..", len(key) > maxKeyBytes, !strings.HasPrefix(r.URL.Path, "/"):
		http.Error(w, errAmbiguous.Error(), http.StatusBadRequest)
	case p.Callback != "" && isUnder(r, segments(p.Callback)):
		http.NotFound(w, r)
	case key != "" || r.Header["Leasenode-Forwarded"] != nil: // the router rejects a sender that has another --key
		in.router.Handler(func(*http.Request) string { return p.Service + "/" + key }, in.handler).ServeHTTP(w, r)
	default:
		if p.serving.Err() != nil && r.Header["Upgrade"] == nil {
			w.Header().Set("Connection", "close")
		}
		p.serve(w, r, in, nil)
	}
}

func (p *proxy) respondForApplication(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, httponce.ErrMaybeExecuted) || r.Header["Upgrade"] != nil { // an upgrade can fail after the response
		p.respond(w, r, http.StatusBadGateway, err)
		return
	}
	w.Header().Set("Retry-After", "1")
	p.respond(w, r, http.StatusServiceUnavailable, err)
}

func (p *proxy) respond(w http.ResponseWriter, r *http.Request, status int, err error) {
	if errors.Is(err, ondemand.ErrClosed) && p.serving.Err() == nil { // it was waiting in an instance that has been replaced
		w.Header().Del("Retry-After")
		p.ServeHTTP(w, r)
		return
	}
	if status >= http.StatusInternalServerError && !errors.Is(context.Cause(r.Context()), context.Canceled) {
		p.Log.Warn("cannot serve the request", "status", status, "error", err)
	}
	http.Error(w, http.StatusText(status), status)
}

// metricsHandler reports readiness regardless of the cluster, whose outage would affect all replicas.
func (p *proxy) metricsHandler() http.Handler {
	process, mux := prometheus.NewRegistry(), http.NewServeMux()
	process.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		all := prometheus.Gatherers{process}
		if in := p.current.Load(); in != nil {
			all = append(all, in.metrics)
		}
		promhttp.HandlerFor(all, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		switch in := p.current.Load(); {
		case p.serving.Err() != nil:
			http.Error(w, "shutting down", http.StatusServiceUnavailable)
		case in == nil || in.alive.Err() != nil || !p.healthy.Load():
			http.Error(w, "the application is not serving", http.StatusServiceUnavailable)
		default:
			fmt.Fprintln(w, "ok")
		}
	})
	return mux
}
