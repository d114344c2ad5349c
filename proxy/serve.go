package proxy

import (
	"context"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// run starts the application, serves until the proxy must stop, and then shuts down.
func (p *proxy) run() error {
	p.app = startApplication(p.Config, p.limits.Abandoned)
	running, stop := context.WithCancel(context.Background())
	defer stop()
	// The context p.app.present ends when the application is gone for good.
	checking, stopChecks := context.WithCancel(p.app.present)
	p.stopChecks = stopChecks
	p.tasks.Go(func() { p.checkLoop(checking) })           // checks the application's health
	p.tasks.Go(func() { p.tickLoop(running) })             // enforces timeouts
	p.tasks.Go(func() { p.healthLoop(running) })           // decides whether the replica can serve
	p.tasks.Go(func() { p.reloadLoop(running) })           // reloads certificates
	p.tasks.Go(func() { p.quarantine.watchLoop(running) }) // learns which keys have crashed other replicas

	p.serveInstances()
	if p.app.isGone() {
		p.Log.Warn("the application has exited", "error", p.app.commandErr)
	}
	if inst := p.current.Load(); inst != nil {
		return p.shutDown(inst)
	}
	return p.stopApplication()
}

// serveInstances begins an instance when the application is healthy, and another after each restart,
// until the proxy must shut down.
func (p *proxy) serveInstances() {
	// p.stopServing cancels p.serving, which ends the loop below. Do that too when the application is gone.
	unbind := context.AfterFunc(p.app.present, func() { p.stopServing(nil) })
	defer unbind()

	for p.app.vitals.awaitHealthy(p.serving) {
		inst, err := p.beginInstance()
		if err != nil {
			p.stopServing(err)
			return
		}

		// Serve until this instance has ended and given up its keys.
		retired := await(p.serving, inst.retirement.done)
		if !retired {
			return
		}
	}
}

// beginInstance begins to serve an application that has just passed a health check.
func (p *proxy) beginInstance() (*instance, error) {
	// Find the process that listens on the application's port. Once that has exited, its keys can be released safely.
	if err := p.app.server.identify(); err != nil {
		p.Log.Warn("cannot tell when the application exits, so its keys will then have to expire", "reason", err)
		p.updateState((*core.Core).LoseSupervision)
	}
	inst, err := p.newInstance()
	if err != nil {
		return nil, err
	}
	if err := p.switchTo(inst); err != nil {
		return nil, err
	}
	p.listening.Store(true)
	p.decideHealth(0)
	p.Log.Info("serving",
		"address", inst.replica.Address(), "upstream", p.Upstream, "service", p.Service,
		"max_requests", min(int64(p.limits.Requests), p.limits.RequestBytes/requestBytes))
	if p.app.isExposed() {
		p.Log.Warn("the application listens on all addresses, " +
			"so callers can bypass the proxy and forge its headers; bind it to 127.0.0.1")
	}
	return inst, nil
}

// switchTo directs new requests to inst. The proxy's port opens with the first instance, so that load balancers and
// other proxies cannot connect too early.
func (p *proxy) switchTo(inst *instance) error {
	old := p.current.Swap(inst)
	if old == nil {
		return p.listen(p.server, p.limitClients)
	}
	p.tasks.Go(func() { _ = old.replica.Shutdown(context.Background()) }) // its leases are already disposed of
	return nil
}
