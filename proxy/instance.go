package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/proxy/internal/keys"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const (
	// renewalsPerTTL is how often leases are renewed. Frequent renewals let the keys survive a longer outage of the
	// cluster, and are cheap, because one request renews all keys.
	//
	// With the default TTL of 3.5 s, a key is fenced about 2.8 s after its last renewal. That renewal is at most
	// 0.35 s old when an outage begins, which leaves 2.4 s: enough for the cluster to replace its leader.
	renewalsPerTTL = 10
	// minRouteTimeout is how long a request waits for its key to have an owner.
	minRouteTimeout = 30 * time.Second
)

// instance is one life of the application: from a passed health check until the application exits,
// restarts or hangs.
//
// A restarted application has forgotten its keys, so it must not inherit their leases. Each instance
// therefore has its own [ondemand.Replica], which holds leases only for that life.
type instance struct {
	// These belong to the proxy, and outlive the instance.
	*Config
	app        *application
	state      *state
	quarantine *quarantine
	rules      *keys.Rules
	databases  *tenantdb.Manager // nil without --sqlite

	// alive is canceled when the application may have lost its state, or has hung. The instance then stops serving its
	// keys, and releases their leases or leaves them to expire. retirement tracks that cleanup.
	alive      context.Context
	end        context.CancelCauseFunc // cancels alive
	retirement retirement

	upstream   *upstream      // connects only to this life of the application
	listener   pinnedListener // recognizes a restart by the new listening socket
	startSlots semaphore      // limits the concurrent requests that tell the application to start a key
	stopSlots  semaphore      // the same, for requests to stop a key

	// These show which keys may have caused a crash or a hang; see [instance.suspects].
	starting   sync.Map   // the set of *tenant whose start callback is in progress
	unanswered unanswered // the requests to which the application has not responded

	tally tally // counts the keys, so that a shutdown can report those that it has lost

	replica *ondemand.Replica[tenant] // acquires, moves and releases the keys
	router  *httproute.Router[tenant] // takes each request to the owner of its key
	handler http.Handler              // for the requests that the router serves locally
	metrics *prometheus.Registry
}

// newInstance begins an instance for an application that has just passed a health check.
func (p *proxy) newInstance() (*instance, error) {
	address := p.address(p.serving)
	if err := p.checkCertificate(address); err != nil {
		return nil, err
	}

	inst := &instance{
		Config:     p.Config,
		app:        p.app,
		state:      p.state,
		quarantine: p.quarantine,
		rules:      p.rules,
		databases:  p.databases,
		retirement: retirement{prepared: make(chan struct{}), done: make(chan struct{})},
		startSlots: make(semaphore, maxCallbacks),
		stopSlots:  make(semaphore, maxCallbacks),
	}
	inst.alive, inst.end = context.WithCancelCause(p.app.present) // the application's exit ends it too
	inst.upstream = newUpstream(inst.dial)

	if err := p.startRouting(inst, address); err != nil {
		return nil, err
	}
	inst.metrics = newInstanceMetrics(inst)

	p.tasks.Go(inst.retireWhenEnded)
	// reuseLoop tests whether connections to the application's server are safe to reuse.
	if p.app.protocol() == speaksHTTP {
		p.tasks.Go(func() { inst.upstream.reuseLoop(inst.alive, p.app.httpCheck()) })
	}
	return inst, nil
}

// startRouting gives inst its replica, router and handler. Other replicas reach it at address.
func (p *proxy) startRouting(inst *instance, address string) (err error) {
	// guardedStore blocks the release of a key that a failed application may still be using.
	inst.replica, err = ondemand.New(guardedStore{p.cluster, inst}, inst.replicaConfig(address))
	if err != nil {
		return err
	}
	inst.router, err = httproute.New(inst.replica, httproute.Config{
		RouteTimeout: inst.routeTimeout(),
		Transport:    p.peerTransport(),
		OnError:      p.respondForRouter,
	})
	if err != nil {
		return errors.Join(err, inst.replica.Shutdown(p.serving))
	}
	inst.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		route := inst.router.Route(r.Context()) // has the lease of the request's key
		p.pass(w, r, &exchange{instance: inst, keys: heldKeys{requested: route}})
	})
	return nil
}

func (inst *instance) replicaConfig(address string) ondemand.Config[tenant] {
	config := ondemand.Config[tenant]{
		Service: inst.Service,
		Address: address,
		Holder: holder.Config{
			TTL:           inst.TTL,
			RenewInterval: inst.TTL / renewalsPerTTL,
			Logger:        inst.Log,
			Clock:         inst.system.leaseClock,
		},
		Start:        inst.startKey,
		Stop:         inst.stopKey,
		IdleTimeout:  inst.IdleTimeout,
		DrainTimeout: inst.DrainTimeout,
		MaxKeys:      inst.MaxKeys,
		NoBalance:    inst.NoBalance,
	}
	if inst.Callback != "" || inst.databases != nil {
		config.Work = inst.watchKey
	}
	return config
}

func (inst *instance) routeTimeout() time.Duration { return max(minRouteTimeout, 2*inst.TTL) }

// ended reports whether the instance is over.
//
// The application's exit also cancels alive, but a moment later, because alive is a child of the context app.present.
// So ended checks both. Otherwise a caller that has just seen the exit could find the instance still alive.
func (inst *instance) ended() bool { return inst.app.isGone() || inst.alive.Err() != nil }

// dial connects to the application, and verifies that it is still the same instance. It ends the
// instance if the port is unexpectedly closed, or if another socket now listens on it.
func (inst *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := inst.app.dial(ctx, network, address)
	// A closed port is expected during a shutdown, when the application may be saving before it exits.
	if errors.Is(err, syscall.ECONNREFUSED) && !inst.state.load().AwaitsExit() {
		inst.end(err)
	}
	if err != nil {
		return nil, err
	}

	changed := inst.listener.observe(conn)
	if changed {
		inst.end(errors.New("the application has restarted"))
	}
	if cause := context.Cause(inst.alive); cause != nil {
		return nil, errors.Join(cause, conn.Close())
	}
	return conn, nil
}
