package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/keys"
)

const (
	// renewalsPerTTL keeps leases held through an outage of 0.69 TTL. At the default TTL, that is well above
	// the time to replace a leader whose disk hangs. One request renews all keys.
	renewalsPerTTL = 10
	// maxRetireTime limits the wait for the exit of an application whose port has closed, and for the
	// release of its keys. A restarted application gets no keys before that.
	maxRetireTime = 5 * time.Second
	// minRouteTimeout is how long a request waits for its key to have an owner.
	minRouteTimeout = 30 * time.Second
)

// instance is one life of the application, and the replica that owns keys for it.
type instance struct {
	*Config
	app        *application
	state      *state
	quarantine *quarantine
	rules      *keys.Rules
	databases  *tenantdb.Manager // nil without --sqlite

	// alive ends when the application may have lost its state, or has hung. Its keys then end too.
	alive      context.Context
	end        context.CancelCauseFunc
	releasable chan struct{} // is closed after that, when keys can be released without harm to their next owner
	retired    chan struct{} // is closed after that, when another instance may begin
	releaseErr error         // set before retired is closed

	listener         atomic.Uint64 // see [listenerID]
	upstream         *upstream
	starts, stops    chan struct{} // semaphores
	starting         sync.Map      // the set of each *tenant whose start callback has no response
	openKeys         atomic.Int64  // started, and not stopped while the instance was alive
	fencedKeys       atomic.Int64  // in a shutdown, before they had stopped
	discardedCommits atomic.Bool   // in a shutdown
	unanswered       unanswered

	replica *ondemand.Replica[tenant]
	router  *httproute.Router[tenant]
	handler http.Handler // for the requests that the router serves locally
	metrics *prometheus.Registry
}

func (p *proxy) newInstance() (in *instance, err error) {
	address := p.address(p.serving)
	if err := p.checkCertificate(address); err != nil {
		return nil, err
	}
	in = &instance{
		Config: p.Config, app: p.app, state: p.state, quarantine: p.quarantine, rules: p.rules, databases: p.databases,
		releasable: make(chan struct{}), retired: make(chan struct{}),
		starts: make(chan struct{}, maxCallbacks), stops: make(chan struct{}, maxCallbacks),
	}
	in.alive, in.end = context.WithCancelCause(p.app.present)
	in.upstream = newUpstream(in.dial)
	in.replica, err = ondemand.New(guardedStore{p.store, in}, in.replicaConfig(address))
	if err != nil {
		return nil, err
	}
	in.router, err = httproute.New(in.replica, httproute.Config{
		RouteTimeout: in.routeTimeout(),
		Transport:    p.peerTransport(),
		OnError:      p.respondForRouter,
	})
	if err != nil {
		return nil, errors.Join(err, in.replica.Shutdown(p.serving))
	}
	in.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.pass(w, r, &exchange{in: in, route: in.router.Route(r.Context())})
	})
	in.metrics = newInstanceMetrics(in)
	p.tasks.Go(in.retire)
	if p.app.protocol.Load() == speaksHTTP {
		p.tasks.Go(func() { in.upstream.reuseLoop(in.alive, p.app.httpCheck()) })
	}
	return in, nil
}

func (in *instance) replicaConfig(address string) ondemand.Config[tenant] {
	config := ondemand.Config[tenant]{
		Service:      in.Service,
		Address:      address,
		Holder:       holder.Config{TTL: in.TTL, RenewInterval: in.TTL / renewalsPerTTL, Logger: in.Log, Clock: in.system.leaseClock},
		Start:        in.start,
		Stop:         in.stop,
		IdleTimeout:  in.IdleTimeout,
		DrainTimeout: in.DrainTimeout,
		MaxKeys:      in.MaxKeys,
		NoBalance:    in.NoBalance,
	}
	if in.Callback != "" || in.databases != nil {
		config.Work = in.watch
	}
	return config
}

func (in *instance) routeTimeout() time.Duration { return max(minRouteTimeout, 2*in.TTL) }

// ended also asks the application, whose end can be visible before alive ends with it.
func (in *instance) ended() bool { return in.app.present.Err() != nil || in.alive.Err() != nil }

// dial connects to this instance, or ends it.
func (in *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := in.app.dial(ctx, network, address)
	if errors.Is(err, syscall.ECONNREFUSED) && !in.state.load().AwaitsExit() {
		in.end(err)
	}
	if err != nil {
		return nil, err
	}
	if id := listenerOf(conn); id != 0 {
		in.listener.CompareAndSwap(0, id)
		if in.listener.Load() != id {
			in.end(errors.New("the application has restarted"))
		}
	}
	if in.alive.Err() != nil {
		return nil, errors.Join(context.Cause(in.alive), conn.Close())
	}
	return conn, nil
}

// listenerOf returns the [listenerID] of a server on this host, or 0.
func listenerOf(conn net.Conn) uint64 {
	remote, ok := conn.RemoteAddr().(*net.TCPAddr)
	if ok && (remote.IP.IsLoopback() || remote.IP.Equal(conn.LocalAddr().(*net.TCPAddr).IP)) {
		return listenerID(remote.AddrPort())
	}
	return 0
}

// retire ends all keys when the instance ends. The replica keeps forwarding the requests of other owners.
func (in *instance) retire() {
	defer close(in.retired)
	defer in.upstream.closeIdleConnections()
	<-in.alive.Done()
	if in.app.present.Err() == nil {
		in.Log.Warn("giving up all keys; they expire unless the application is known to have exited", "reason", context.Cause(in.alive))
	}
	ctx, cancel := context.WithTimeout(context.Background(), in.TTL)
	defer cancel()
	releasing, cancel := context.WithTimeout(ctx, maxRetireTime)
	defer cancel()
	var preparing sync.WaitGroup
	defer preparing.Wait()
	preparing.Go(func() {
		defer close(in.releasable)
		in.quarantine.impose(releasing, in.suspects())
		in.flushAfterCrash(releasing)
	})
	if in.Command != nil {
		// A crash closes the port just before it is reported. Only then does [guardedStore] let releases pass.
		in.releaseErr = in.replica.Holder().Shutdown(releasing)
	}
	in.replica.Holder().Close()
	_ = in.replica.Drain(ctx) // a stop callback that is later still has its epoch
}

// guardedStore is the store of an instance. Whatever the holder attempts, once the instance has ended, no key
// is released until the application has exited. Nor is one renewed, because a renewal can carry releases.
type guardedStore struct {
	ondemand.Store
	in *instance
}

// wait returns nil when keys can be renewed and released.
func (g guardedStore) wait(ctx context.Context) error {
	if !g.in.ended() || await(ctx, g.in.app.exited) && await(ctx, g.in.releasable) {
		return nil
	}
	return fmt.Errorf("the application is not known to have exited: %w", lease.ErrUnavailable)
}

// waitFor is like wait, but exempts the membership lease.
func (g guardedStore) waitFor(ctx context.Context, key string) error {
	if !strings.HasPrefix(key, g.in.Service+"/") {
		return nil
	}
	return g.wait(ctx)
}

func (g guardedStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	if err := g.waitFor(ctx, req.Key); err != nil {
		return lease.Result{}, err
	}
	return g.Store.Renew(ctx, req)
}

func (g guardedStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	if err := g.wait(ctx); err != nil {
		return nil, err
	}
	return g.Store.BatchRenew(ctx, reqs)
}

func (g guardedStore) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	if err := g.wait(ctx); err != nil {
		return lease.SessionResult{}, err
	}
	return g.Store.RenewSession(ctx, req)
}

func (g guardedStore) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := g.waitFor(ctx, req.Key); err != nil {
		return lease.Result{}, err
	}
	return g.Store.Release(ctx, req)
}

func (g guardedStore) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	if err := g.wait(ctx); err != nil {
		return nil, err
	}
	return g.Store.BatchRelease(ctx, reqs)
}
