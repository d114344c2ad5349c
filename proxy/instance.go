package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/proxy/internal/keys"
)

const (
	// renewalsPerTTL is how often leases are renewed. At this rate, they survive a cluster outage of 0.69
	// TTL. With the default TTL, that is well above the time to replace a leader whose disk hangs. It is
	// cheap, because one request renews all keys.
	renewalsPerTTL = 10
	// maxRetireTime limits the wait for the exit of an application whose port has closed, and for the
	// release of its keys. A restarted application gets no keys before that.
	maxRetireTime = 5 * time.Second
	// minRouteTimeout is how long a request waits for its key to have an owner.
	minRouteTimeout = 30 * time.Second
)

// instance is one life of the application: from a passed health check until the application exits,
// restarts or hangs.
//
// A restarted application has forgotten its keys, so it must not inherit their leases. Each instance
// therefore has its own [ondemand.Replica], which holds leases only for that life.
type instance struct {
	*Config
	app        *application
	state      *state
	quarantine *quarantine
	rules      *keys.Rules
	databases  *tenantdb.Manager // nil without --sqlite

	// An instance ends in three steps; see [instance.retire]. First, alive is canceled, because the
	// application may have lost its state or has hung. Its keys are no longer served.
	alive context.Context
	end   context.CancelCauseFunc // cancels alive
	// Second, releasable is closed, after the proxy has tried to store the last commits and to quarantine
	// the keys that may have caused the end.
	releasable chan struct{}
	// Third, retired is closed. The keys are released or left to expire, and another instance may begin.
	retired    chan struct{}
	releaseErr error // why the release failed; set before retired is closed

	upstream *upstream     // connects only to this life of the application
	listener atomic.Uint64 // the [listenerID] of the application's socket; 0 until it is known
	starts   chan struct{} // a semaphore for start callbacks
	stops    chan struct{} // a semaphore for stop callbacks

	// These show which keys may have caused a crash or a hang; see [instance.suspects].
	starting   sync.Map // the set of *tenant whose start callback is in progress
	unanswered unanswered

	// These let a shutdown report what it has abandoned.
	openKeys         atomic.Int64 // keys that were started, and not stopped while the instance was alive
	fencedKeys       atomic.Int64 // keys that lost their lease while the shutdown was stopping them
	discardedCommits atomic.Bool  // the shutdown has failed to store a database

	replica *ondemand.Replica[tenant]
	router  *httproute.Router[tenant]
	handler http.Handler // for the requests that the router serves locally
	metrics *prometheus.Registry
}

// newInstance begins an instance for an application that has just passed a health check.
func (p *proxy) newInstance() (in *instance, err error) {
	address := p.address(p.serving)
	if err := p.checkCertificate(address); err != nil {
		return nil, err
	}

	in = &instance{
		Config:     p.Config,
		app:        p.app,
		state:      p.state,
		quarantine: p.quarantine,
		rules:      p.rules,
		databases:  p.databases,
		releasable: make(chan struct{}),
		retired:    make(chan struct{}),
		starts:     make(chan struct{}, maxCallbacks),
		stops:      make(chan struct{}, maxCallbacks),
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
		Service: in.Service,
		Address: address,
		Holder: holder.Config{
			TTL:           in.TTL,
			RenewInterval: in.TTL / renewalsPerTTL,
			Logger:        in.Log,
			Clock:         in.system.leaseClock,
		},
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

// ended reports whether the instance is over. It also checks the parent context of alive, because a
// cancellation is visible there a moment earlier.
func (in *instance) ended() bool { return in.app.present.Err() != nil || in.alive.Err() != nil }

// dial connects to the application, and verifies that it is still the same instance. It ends the
// instance if the port is unexpectedly closed, or if another socket now listens on it.
func (in *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := in.app.dial(ctx, network, address)
	if errors.Is(err, syscall.ECONNREFUSED) && !in.state.load().AwaitsExit() {
		in.end(err)
	}
	if err != nil {
		return nil, err
	}

	if id := listenerOf(conn); id != 0 {
		in.listener.CompareAndSwap(0, id) // the first connection records the socket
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

// retire waits for the instance to end, and then gives up all its keys. They are released if the
// application is known to have exited, and otherwise left to expire. Requests for the keys of other
// replicas are still forwarded.
func (in *instance) retire() {
	defer close(in.retired)
	defer in.upstream.closeIdleConnections()
	<-in.alive.Done()
	if in.app.present.Err() == nil {
		in.Log.Warn("giving up all keys; they expire unless the application is known to have exited",
			"reason", context.Cause(in.alive))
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
		// A crash closes the port just before the exit is reported. [guardedStore] makes these releases wait
		// for that report.
		in.releaseErr = in.replica.Holder().Shutdown(releasing)
	}
	in.replica.Holder().Close()
	// Wait for the stop callbacks, but not forever. One that arrives later carries its old epoch, so the
	// application can distinguish it from those of the next instance.
	_ = in.replica.Drain(ctx)
}
