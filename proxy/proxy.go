package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/keys"
)

// This file has the life of a proxy, and the entry point of its requests. [Run] takes these steps:
//
//	newProxy        validates the configuration
//	awaitCluster    waits until the cluster responds
//	run             starts the application and the background loops, and then calls:
//	serveInstances  serves, with a new instance after each restart of the application
//	shutDown        hands over the keys, and stops the application; see shutdown.go
//
// Each request enters at [proxy.ServeHTTP].

const (
	// keepAliveTimeout limits an idle connection. Load balancers keep theirs for up to 10 min, and must be the ones
	// to close them, or a request could meet a connection that is just closing.
	keepAliveTimeout = 15 * time.Minute
	// peerDialTimeout limits connecting to another proxy. It allows for one lost SYN, which TCP resends after 1 s.
	peerDialTimeout = 2 * time.Second
	// peerTLSDialTimeout also covers the handshake.
	peerTLSDialTimeout = 5 * time.Second
	// ballastBytes is the size of an unused allocation that makes garbage collection less frequent. The
	// heap is otherwise so small that it is collected every few hundred requests. Unlike a higher GOGC,
	// ballast costs the same memory with any number of keys.
	ballastBytes = 16 << 20
)

// proxy is the state of one call of [Run]. It serves the clients, and outlives restarts of the
// application. What lasts for only one life of the application is in an [instance].
type proxy struct {
	*Config
	cluster      ondemand.Store // the client of the cluster
	rules        *keys.Rules    // where a request has its key
	metrics      processMetrics
	databases    *tenantdb.Manager // nil without --sqlite
	app          *application
	certificates *tlsfiles.Source      // nil without TLS
	reverseProxy httputil.ReverseProxy // a template, which each exchange copies
	server       *http.Server
	state        *state      // the application's health, and the phase of a shutdown
	quarantine   *quarantine // the keys that are rejected because they have crashed an application
	clients      clients     // the requests in progress
	limits       connlimit.Proxy

	// serving is canceled when the proxy must shut down.
	serving context.Context
	// stopServing cancels serving. A cause other than nil becomes the error of Run.
	stopServing context.CancelCauseFunc

	current    atomic.Pointer[instance] // the latest instance; not nil once the server runs
	listening  atomic.Bool              // the server runs
	stopChecks context.CancelFunc       // ends the health checks
	tasks      sync.WaitGroup           // the goroutines for which Run waits

	// keylessCtx is canceled when a shutdown stops waiting for the requests without a key.
	keylessCtx      context.Context
	cutKeyless      context.CancelFunc
	keylessRequests atomic.Int64 // how many are in progress, without WebSockets
}

// Run serves until ctx ends or the command exits, and then shuts down, which takes as long as the application
// needs.
//
// If c is invalid, the error has a [*lease.InvalidError] for each invalid setting. After a shutdown, it includes
// the error of [Config.Command], and reports any keys that could not be handed over.
func Run(ctx context.Context, store ondemand.Store, c Config) error {
	p, err := newProxy(store, &c)
	if err != nil {
		return err
	}

	ballast := make([]byte, ballastBytes)
	defer runtime.KeepAlive(ballast)
	defer p.tasks.Wait()
	p.serving, p.stopServing = context.WithCancelCause(context.Background())
	defer p.stopServing(nil)
	unbind := context.AfterFunc(ctx, func() { p.stopServing(nil) })
	defer unbind()

	if c.MetricsAddr != "" {
		server := p.newMetricsServer()
		defer server.Close()
		if err := p.listen(server, p.limits.Metrics); err != nil {
			return err
		}
	}

	run := p.run
	if c.SQLite != "" {
		run = p.runWithDatabases
	}
	if p.awaitCluster() {
		err = run()
	}
	if cause := context.Cause(p.serving); cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

func newProxy(store ondemand.Store, c *Config) (*proxy, error) {
	rules, err := keys.Parse(keys.Config{Keys: c.Keys, Keyless: c.Keyless, Callback: c.Callback})
	if err := errors.Join(err, c.validate()); err != nil {
		return nil, err
	}

	c.system = cmp.Or(c.system, newSystem())
	p := &proxy{Config: c, cluster: store, rules: rules, state: newState(c)}
	p.metrics = newProcessMetrics(p.checkReadiness)
	p.keylessCtx, p.cutKeyless = context.WithCancel(context.Background())
	p.quarantine = &quarantine{Config: c, cluster: store, until: map[string]time.Duration{}}
	p.limits = newLimits(c)

	p.server = p.newServer(c.Listen, p)
	p.server.ConnContext = acceptClient
	p.server.ConnState = connlimit.TrackRequests
	p.server.Protocols = new(http.Protocols)
	p.server.Protocols.SetHTTP1(true)
	p.server.Protocols.SetHTTP2(true)
	p.server.Protocols.SetUnencryptedHTTP2(true) // for gRPC
	p.reverseProxy = httputil.ReverseProxy{
		ErrorLog:   p.server.ErrorLog,
		BufferPool: &buffers{sync.Pool{New: func() any { return new(buffer) }}},
	}

	if c.TLS.Set() {
		p.certificates, err = tlsfiles.Open(c.TLS, func(err error) {
			c.Log.Error("cannot reload the certificates", "error", err)
		})
		if err != nil {
			return nil, err
		}
		p.server.TLSConfig = p.certificates.PublicServer()
	}
	return p, c.checkPorts()
}

func (p *proxy) newServer(address string, h http.Handler) *http.Server {
	return &http.Server{
		Addr:              address,
		Handler:           h,
		ErrorLog:          slog.NewLogLogger(p.Log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: p.ClientTimeout,
		IdleTimeout:       keepAliveTimeout,
		MaxHeaderBytes:    64 << 10,
		HTTP2:             &http.HTTP2Config{WriteByteTimeout: 10 * time.Second},
	}
}

// listen opens the server's port, and serves it in the background. If that fails, the proxy shuts
// down.
func (p *proxy) listen(server *http.Server, connections *connlimit.Pool) error {
	listener, err := p.system.listen("tcp", server.Addr)
	if err != nil {
		return err
	}
	listener = connections.Limit(listener)
	p.tasks.Go(func() {
		if server.TLSConfig != nil {
			p.stopServing(server.ServeTLS(listener, "", ""))
		} else {
			p.stopServing(server.Serve(listener))
		}
	})
	return nil
}

// peerTransport connects to other proxies.
func (p *proxy) peerTransport() *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
			defer cancel()
			return p.system.dial(ctx, network, address)
		},
		DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: peerTLSDialTimeout}, Config: p.certificates.Client()}
			return dialer.DialContext(ctx, network, address)
		},
	}
}

// checkCertificate fails if other proxies would reject the certificate for the advertised address.
func (p *proxy) checkCertificate(address string) error {
	advertised, err := url.Parse(address)
	if err != nil || p.certificates == nil {
		return err
	}
	if err := p.certificates.Client().Certificates[0].Leaf.VerifyHostname(advertised.Hostname()); err != nil {
		return fmt.Errorf("--listen-tls-cert must name the host in --advertise: %w", err)
	}
	return nil
}

// reloadLoop reloads the certificates on request, until ctx ends.
func (p *proxy) reloadLoop(ctx context.Context) {
	if p.certificates == nil {
		return
	}
	for await(ctx, p.Reload) {
		p.certificates.Reload()
	}
}

// awaitCluster waits until the cluster serves a read, and reports whether it has. It retries during an
// outage. Any other error, such as a missing permission, ends the proxy.
func (p *proxy) awaitCluster() bool {
	for p.serving.Err() == nil {
		// The timeout is generous: a cluster that needs over half a TTL to respond could not renew leases in time.
		// The key need not exist.
		ctx, cancel := context.WithTimeout(p.serving, max(5*time.Second, p.TTL/2))
		_, err := p.cluster.Get(ctx, lease.GetRequest{Key: p.Service + "/"})
		cancel()
		switch code := lease.CodeOf(err); {
		case err == nil:
			return true
		case code == lease.CodeUnavailable, code == lease.CodeExhausted, code == lease.CodeRestoring:
			p.Log.Warn("waiting for the cluster", "error", err)
			await(p.serving, time.After(time.Second))
		default:
			p.stopServing(err)
		}
	}
	return false
}

// run starts the application, serves until the proxy must stop, and then shuts down.
func (p *proxy) run() error {
	p.app = startApplication(p.Config)
	running, stop := context.WithCancel(context.Background())
	defer stop()
	checking, stopChecks := context.WithCancel(p.app.present)
	p.stopChecks = stopChecks
	p.tasks.Go(func() { p.checkLoop(checking) })
	p.tasks.Go(func() { p.tickLoop(running) })
	p.tasks.Go(func() { p.reloadLoop(running) })
	p.tasks.Go(func() { p.quarantine.watchLoop(running) })

	p.serveInstances()
	if p.app.present.Err() != nil {
		p.Log.Warn("the application has exited", "error", p.app.commandErr)
	}
	if inst := p.current.Load(); inst != nil {
		return p.shutDown(inst)
	}
	return p.stopApplication()
}

// serveInstances begins an instance when the application is healthy, and another after each restart,
// until the proxy must shut down. The proxy's port opens with the first instance, so that load
// balancers and other proxies cannot connect too early.
func (p *proxy) serveInstances() {
	unbind := context.AfterFunc(p.app.present, func() { p.stopServing(nil) })
	defer unbind()

	for p.app.awaitHealthy(p.serving) {
		if err := p.app.identifyServer(); err != nil {
			p.Log.Warn("cannot tell when the application exits, so its keys will then have to expire", "reason", err)
			p.updateState((*core.Core).LoseSupervision)
		}
		inst, err := p.newInstance()
		if err != nil {
			p.stopServing(err)
			return
		}

		old := p.current.Swap(inst)
		if old != nil {
			// Shutting down a router also shuts down the server that it is given. p.server must stay open for the
			// new instance, so the old router gets an unused one.
			p.tasks.Go(func() { _ = old.router.Shutdown(context.Background(), &http.Server{}) })
		} else if err := p.listen(p.server, p.limits.Clients); err != nil {
			p.stopServing(err)
			return
		}
		p.listening.Store(true)
		p.Log.Info("serving",
			"address", inst.replica.Address(), "upstream", p.Upstream, "service", p.Service,
			"max_requests", p.limits.Requests)
		if p.app.isExposed() {
			p.Log.Warn("the application listens on all addresses, " +
				"so callers can bypass the proxy and forge its headers; bind it to 127.0.0.1")
		}

		// Serve until this instance has ended and given up its keys.
		if !await(p.serving, inst.retired) {
			return
		}
	}
}

// ServeHTTP handles every request, whether it comes from a client or from another proxy.
func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Track the request, and find out whether another proxy has forwarded it. Proxies sign such requests with this
	// replica's owner name.
	client, r := p.clients.add(w, r)
	defer p.clients.remove(client)
	client.identify(r, p.current.Load().replica.Holder().Owner())
	if !client.forwarded {
		p.metrics.requests.Inc()
	}
	shuttingDown := p.serving.Err() != nil
	if shuttingDown && !isWebSocket(r) && !client.forwarded {
		w.Header().Set("Connection", "close") // so that the client's next request goes through its load balancer
	}

	// net/http may still read and write after the handler returns. limitRemainder() sets a deadline for that.
	defer p.limitRemainder(client, r)
	// An HTTP/1.0 client can take an ordinary close for the end of the response. So until the response is complete,
	// closing its connection must send a reset.
	setLinger(r, resetOnClose)
	if isGRPC(r.Header) && r.ProtoMajor == 2 {
		p.routeGRPC(client, r)
	} else {
		p.route(client, r)
	}
	client.responseComplete = true // not reached if the response is aborted, which is done by a panic
	setLinger(r, deliverOnClose)
}

// route finds the key of a request, and sends the request to the key's owner, which may be this
// replica.
func (p *proxy) route(w http.ResponseWriter, r *http.Request) {
	inst := p.current.Load()
	key, err := p.rules.Find(r)
	if err == nil {
		clientOf(w).key = key
		err = p.quarantine.check(key)
	}
	switch {
	case key == "" && clientOf(w).forwarded: // the other proxy has found a key where this one finds none
		p.respond(w, r, errOtherKeys)
	case err != nil:
		p.respond(w, r, err)
	case clientOf(w).requestsAhead >= p.limits.Requests:
		p.respond(w, r, errTooManyRequests)
	case key != "":
		leaseKey := func(*http.Request) string { return p.Service + "/" + key }
		inst.router.Handler(leaseKey, inst.handler).ServeHTTP(w, r)
	default:
		p.passKeyless(w, r, inst)
	}
}

// await waits to receive from c. It returns false if ctx ends first.
func await[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}
