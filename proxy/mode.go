package proxy

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const (
	// retryInterval is the time between two looks at something that is about to change.
	retryInterval = 50 * time.Millisecond
	// warnInterval is the time between two warnings about the same thing.
	warnInterval = 10 * time.Second
)

// mode is how the runs of the application relate to the keys: [sharedRun] or [leaderRuns].
type mode interface {
	// begin precedes the first instance. present ends when the application is gone for good.
	begin() (present context.Context, err error)
	// end follows the last instance. It returns when the application has exited, with the error that ends the proxy.
	end() error

	// prepare waits until a new instance can take keys, and completes it and the configuration of its replica. It returns
	// false if the proxy must shut down first.
	prepare(*instance, *ondemand.Config[tenant]) bool
	// release disposes of the leases of an instance that has ended, as far as that is safe.
	release(*instance) error
	// relayTime returns how long a shutdown waits for the requests that it has forwarded to peers.
	relayTime(*instance) time.Duration

	// startLimitHint returns what follows the hint for a start that a request has waited for in vain.
	startLimitHint() string
	// admitKey fails if no key may start now.
	admitKey() error
	openDatabase(context.Context, *instance, *holder.Lease) (*tenantdb.Database, error)
	// startKey is called only if [Config.confirmsStops]. stopKey returns when the application has finished with the key.
	startKey(context.Context, *instance, *holder.Lease, *tenant) error
	stopKey(*instance, *tenant)
}

// sharedRun is the mode in which one run begins with the proxy, and serves all keys.
type sharedRun struct{ p *proxy }

func (m sharedRun) begin() (context.Context, error) {
	run, err := m.p.startApplication(Grant{})
	if err != nil {
		return nil, err
	}
	return run.Present(), nil
}

func (m sharedRun) end() error {
	run := m.p.app.Load()
	if m.p.Command != nil && run.Present().Err() == nil {
		m.p.Log.Info("waiting for the application to exit")
	}
	run.Terminate()
	<-run.Present().Done()
	return run.Exit().Err
}

func (m sharedRun) prepare(inst *instance, _ *ondemand.Config[tenant]) bool {
	server, err := m.p.awaitServer(m.p.serving, m.p.app.Load())
	if err != nil {
		m.p.stopServing(err)
		return false
	}
	inst.server, inst.alive, inst.end = server, server.Alive(), server.End
	return true
}

func (sharedRun) startLimitHint() string { return "" }

func (sharedRun) release(inst *instance) error {
	if inst.Command == nil {
		return nil
	}
	return inst.releaseAfterExit()
}

func (sharedRun) relayTime(inst *instance) time.Duration { return inst.replica.DrainTimeLeft() }

func (sharedRun) admitKey() error { return nil }

func (sharedRun) openDatabase(ctx context.Context, inst *instance, l *holder.Lease) (*tenantdb.Database, error) {
	if inst.Callback != "" {
		return inst.databases.OpenTentatively(ctx, l)
	}
	return inst.databases.Open(ctx, l)
}

func (sharedRun) startKey(ctx context.Context, inst *instance, l *holder.Lease, t *tenant) error {
	return inst.callStart(ctx, l, t)
}

func (sharedRun) stopKey(inst *instance, t *tenant) {
	if inst.Callback != "" {
		inst.callStop(t)
	} else {
		inst.awaitGracePeriod(t)
	}
}

// startApplication begins a run, and makes it the proxy's latest. It fails if the command's port is taken.
func (p *proxy) startApplication(grant Grant) (*app.Run, error) {
	address := p.Upstream
	if last := p.app.Load(); last != nil && !last.Exit().Confirmed {
		address = last.Address() // on another port, a second server could start beside it
	}
	address, err := p.freeUpstream(address)
	if err != nil {
		return nil, err
	}
	trustsHeaders := grant.Lease == nil && (p.SQLite != "" || p.Callback != "")
	run := app.Start(app.Config{
		Command: p.Command, Health: p.Health, HangTimeout: p.HangTimeout,
		Window: p.admission.window, MaxAbandoned: p.limits.Abandoned,
		WarnsOfExposure: !p.AllowExposedUpstream, RejectsExposure: !p.AllowExposedUpstream && trustsHeaders,
		AwaitsExit: func() bool { return p.state.load().AwaitsExit() },
		Dial:       p.system.dial, FindServer: p.system.findServer, Clock: p.system.clock, Log: p.Log, Go: p.tasks.Go,
	}, address, grant)
	p.app.Store(run)
	return run, nil
}

// awaitServer is [app.Run.AwaitServer].
func (p *proxy) awaitServer(ctx context.Context, run *app.Run) (*app.Server, error) {
	server, err := run.AwaitServer(ctx)
	if err == nil && server.Unidentified() != nil {
		p.state.update((*core.Lifecycle).LoseSupervision)
	}
	return server, err
}

// tickLoop enforces the timeouts of the application and of the clients, until ctx ends.
func (p *proxy) tickLoop(ctx context.Context) {
	ticker := time.NewTicker(core.TickInterval)
	defer ticker.Stop()
	for wakeup.Await(ctx, ticker.C) {
		oldestBlocked := p.requests.tick(p.ClientTimeout)
		if run := p.app.Load(); run != nil {
			run.Tick(oldestBlocked)
		}
	}
}
