package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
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
)

// instance has its own [ondemand.Replica], because a restarted application has forgotten its keys, and must not
// inherit their leases.
type instance struct {
	// These belong to the proxy, and outlive the instance.
	*Config
	app        *application
	state      *state
	health     *replicaHealth
	admission  *admission
	quarantine *quarantine
	rules      *keys.Rules
	databases  *tenantdb.Manager // nil without --sqlite

	// alive ends when the application may have lost its state, or has hung. It is the replica's Lifetime.
	alive      context.Context
	end        context.CancelCauseFunc // cancels alive
	retirement retirement

	upstream   *upstream      // connects only to this life of the application
	listener   pinnedListener // recognizes a restart by the new listening socket
	startSlots semaphore      // limits the concurrent requests that tell the application to start a key
	stopSlots  semaphore      // the same, for requests to stop a key

	starting sync.Map // the set of *tenant whose start callback is in progress; see [instance.suspects]

	warnCreatedKey sync.Once

	tally tally // counts the keys, so that a shutdown can report those that it has lost

	replica *ondemand.Replica[tenant] // acquires, moves and releases the keys
	metrics *prometheus.Registry
}

// newInstance begins an instance for an application that has just passed a health check.
func (p *proxy) newInstance() (*instance, error) {
	address := p.address(p.serving)
	advertised, err := p.parseAddress(address)
	if err != nil {
		return nil, err
	}
	if err := p.checkCertificate(advertised); err != nil {
		return nil, err
	}

	inst := &instance{
		Config:     p.Config,
		app:        p.app,
		state:      p.state,
		health:     p.health,
		admission:  p.admission,
		quarantine: p.quarantine,
		rules:      p.rules,
		databases:  p.databases,
		retirement: retirement{quarantined: make(chan struct{}), done: make(chan struct{})},
		startSlots: make(semaphore, maxCallbacks),
		stopSlots:  make(semaphore, maxCallbacks),
	}
	inst.alive, inst.end = context.WithCancelCause(p.app.instances)
	inst.upstream = newUpstream(inst.dial)

	inst.replica, err = ondemand.New(p.cluster, inst.replicaConfig(address))
	if err != nil {
		return nil, err
	}
	inst.replica.SetProbe(p.probe)
	inst.metrics = newInstanceMetrics(inst)

	p.tasks.Go(inst.retireWhenEnded)
	// reuseLoop tests whether connections to the application's server are safe to reuse.
	if p.app.protocol() == speaksHTTP {
		p.tasks.Go(func() { inst.upstream.reuseLoop(inst.alive, p.app.httpCheck()) })
	}
	return inst, nil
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
		SpareKeys:    spareKeys(inst.MaxKeys),
		NoBalance:    inst.NoBalance,
		Lifetime:     inst.alive,
		// Only the stop callback can tell the application about a fence.
		StopWhenFenced: inst.Callback != "",
	}
	if key := inst.rules.Fixed(); key != "" {
		config.Keys = []string{inst.leaseKey(key)} // so that it starts without a request, and is never idle
	}
	if inst.Callback != "" || inst.databases != nil {
		config.Work = inst.watchKey
	}
	if inst.databases != nil {
		config.Prepare = inst.databases.Prefetch
	}
	return config
}

func (inst *instance) ended() bool { return inst.alive.Err() != nil }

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

// maxRetireTime limits each step of a retirement, during which a restarted application gets no keys.
const maxRetireTime = 5 * time.Second

// retirement is the progress of an instance that has ended.
type retirement struct {
	quarantined chan struct{} // closed when the keys that may have ended it are in quarantine
	done        chan struct{} // closed when the keys are released or left to expire, and another instance may begin
	releaseErr  error         // why the release failed; set before done is closed
}

// retireWhenEnded disposes of the leases that the replica keeps when it abandons its keys, at the end of the instance.
func (inst *instance) retireWhenEnded() {
	defer close(inst.retirement.done)
	defer inst.upstream.closeIdleConnections()
	<-inst.alive.Done()
	if cause := context.Cause(inst.alive); !errors.Is(cause, errExited) {
		inst.Log.Warn("giving up all keys; they expire unless the application is known to have exited", "reason", cause)
	}

	ctx, cancel := context.WithTimeout(context.Background(), inst.TTL)
	defer cancel()
	quarantining, cancelQuarantine := inst.withRetireTimeout(ctx)
	defer cancelQuarantine()
	inst.quarantine.impose(quarantining, inst.suspects())
	close(inst.retirement.quarantined)
	if inst.Command != nil {
		inst.retirement.releaseErr = inst.releaseAfterExit()
	}
	inst.replica.Holder().Close() // leaves the rest to expire

	// Wait for the stop callbacks. One that arrives after the timeout carries its old epoch, so the application can
	// tell it from those of the next instance.
	_ = inst.replica.Drain(ctx)
}

// withRetireTimeout limits a step of the retirement. The leases are still renewed meanwhile, so each step delays
// their expiry.
func (inst *instance) withRetireTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, min(inst.TTL, maxRetireTime))
}

// releaseAfterExit releases the leases if the application is known to have exited. One that has only hung or closed
// its port can still write.
func (inst *instance) releaseAfterExit() error {
	untilExit, cancel := inst.withRetireTimeout(inst.app.present)
	defer cancel()
	inst.app.vitals.awaitHealthy(untilExit) // a command that has restarted its server is not about to exit
	if !inst.app.server.exited.Load() {
		if n := inst.replica.Holder().Stats().Leases; n > 0 {
			return fmt.Errorf("%d leases must expire, because the application is not known to have exited", n)
		}
		return nil
	}

	inst.flushAfterCrash()
	ctx, cancel := inst.withRetireTimeout(context.Background())
	defer cancel()
	return inst.replica.Holder().Shutdown(ctx)
}
