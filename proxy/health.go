package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// This file watches the application's health, with two goroutines:
//
//   - checkLoop sends a health check about once per second.
//   - tickLoop notes once per second whether the application has sent anything, on any connection.
//
// Both report to the [core.Core] in p.state, which decides. After --hang-timeout, an application that has been
// silent is Hung, and one whose checks have kept returning an error status is Failed. [proxy.updateState] acts on that.
//
// p.current is the latest instance: one life of the application, until it exits, restarts or hangs. It is nil until
// the first check has passed.

const (
	// retryInterval is the time between health checks of an application that is not listening.
	retryInterval = 50 * time.Millisecond
	// startupTime is how long an application may take to start before its failed checks are logged.
	startupTime = 3 * time.Second
	// warnInterval is the time between two warnings about failed checks.
	warnInterval = 10 * time.Second
)

// errUnhealthy means that the application has responded to its health check with an error status.
var errUnhealthy = errors.New("the application reports that it is unhealthy")

var errHung = errors.New("the application has not responded to anything")

// tickLoop enforces the timeouts of the application and of the clients, until ctx ends. It also tells the core of
// the oldest request that a slow client blocks, because an application that waits for such a client is silent
// without having hung.
func (p *proxy) tickLoop(ctx context.Context) {
	ticker := time.NewTicker(core.TickInterval)
	defer ticker.Stop()
	for await(ctx, ticker.C) {
		var activity core.Activity
		activity.OldestBlocked = p.clients.tick(p.ClientTimeout)
		activity.Responded = p.app.responded.Swap(false)
		p.updateState(func(c *core.Core) {
			c.Tick(p.now(), activity)
			if inst := p.current.Load(); inst != nil {
				inst.unanswered.prune(*c) // keeps only the requests that could have caused a hang
			}
		})
	}
}

// updateState changes the proxy's state, and acts on the result: it tells the replica whether to take keys,
// and kills an application that has hung.
func (p *proxy) updateState(change func(*core.Core)) {
	p.state.update(func(c *core.Core) {
		change(c)
		inst := p.current.Load()
		if inst == nil {
			return
		}
		inst.replica.SetMode(modeOf(*c))
		if c.Health() == core.Hung {
			err := fmt.Errorf("%w for %v (--hang-timeout)", errHung, p.HangTimeout)
			inst.end(err)
			p.app.kill(err)
		}
	})
}

// modeOf returns whether the replica takes new keys (normal), only keeps those that it has (cordoned),
// or moves them to other replicas (evacuating).
//
// An application that keeps failing its check is evacuated instead of killed. All replicas may fail
// together, as when their database is down, and killing them would not help. In that case no replica
// takes keys, so the keys stay where they are.
func modeOf(c core.Core) ondemand.Mode {
	switch {
	case c.Ready():
		return ondemand.ModeNormal
	case c.Health() == core.Failed:
		return ondemand.ModeEvacuating
	default:
		return ondemand.ModeCordoned
	}
}

// checkLoop checks the application's health until ctx ends.
func (p *proxy) checkLoop(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	nextWarningAt := p.now() + startupTime
	for ctx.Err() == nil {
		result := make(chan error, 1)
		checks.Go(func() { result <- p.checkHealth(ctx) })
		var err error
		select {
		case err = <-result:
		case <-time.After(p.HangTimeout / 4):
			// The check may be stuck behind a busy worker of the application, so start another, which may reach a
			// free one. The slow check is not canceled: it keeps its place in the application's queue, and records
			// its own result.
			continue
		}

		if err != nil && ctx.Err() == nil && p.now() >= nextWarningAt {
			p.logFailedCheck(err)
			nextWarningAt = p.now() + warnInterval
		}

		interval := core.TickInterval
		if err != nil && !errors.Is(err, errUnhealthy) {
			interval = retryInterval // there was no response, as when the application is still starting
		}
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		case <-p.app.checkNow:
		}
	}
}

func (p *proxy) logFailedCheck(err error) {
	if errors.Is(err, errUnhealthy) {
		p.Log.Warn("not ready; check --health, or omit it if the application has no such check", "error", err)
		return
	}
	p.Log.Warn("the application fails its health check; it must listen on --upstream, or else on $PORT",
		"upstream", p.Upstream, "error", err)
}

// checkHealth makes one health check, and records its result.
func (p *proxy) checkHealth(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.HangTimeout)
	defer cancel()
	via := p.app.upstream
	if inst := p.current.Load(); inst != nil && inst.alive.Err() == nil {
		via = inst.upstream // unlike p.app.upstream, it ends the instance if the application has restarted
	}

	status, err := p.app.sendCheck(ctx, via)
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
		// The proxy has run out of file descriptors or ports, and could not send the check. Count that as a
		// response, so that the application is not killed for a silence that is not its fault.
		p.app.noteResponse()
		return err
	case err != nil:
		return err
	case p.Health != "" && status >= http.StatusBadRequest:
		p.updateState((*core.Core).CheckFailed)
		return fmt.Errorf("%w: %s: status %d", errUnhealthy, p.Health, status)
	}

	p.updateState((*core.Core).CheckPassed)
	passed := p.app.nextCheckPassed.Swap(new(make(chan struct{})))
	close(*passed) // wakes the callers of awaitHealthy
	return nil
}

// sendCheck sends a health check, and learns from it which protocol the application speaks. It tries
// HTTP/1 first, and then gRPC if the application accepts connections but has never responded in
// HTTP/1.
func (a *application) sendCheck(ctx context.Context, via *upstream) (status int, err error) {
	knownProtocol := a.protocol.Load()
	mayUseHTTP := knownProtocol != speaksGRPC && a.Health != grpcHealthMethod
	if mayUseHTTP {
		status, err = a.send(ctx, via, a.httpCheck())
		if err == nil {
			a.protocol.Store(speaksHTTP)
			return status, nil
		}
		if knownProtocol == speaksHTTP || errors.Is(err, syscall.ECONNREFUSED) { // gRPC would fail too
			return status, err
		}
	}

	status, grpcErr := a.send(ctx, via, a.grpcRequest(cmp.Or(a.Health, grpcHealthMethod)))
	if grpcErr != nil {
		return 0, cmp.Or(err, grpcErr)
	}
	a.protocol.Store(speaksGRPC)
	return status, nil
}

func (a *application) httpCheck() *http.Request {
	if a.Health == "" {
		return a.newRequest(http.MethodOptions, "/")
	}
	return a.newRequest(http.MethodGet, a.Health)
}

// awaitHealthy returns true when a health check passes, or false when ctx ends.
func (a *application) awaitHealthy(ctx context.Context) bool {
	passed := *a.nextCheckPassed.Load()
	wakeup.Signal(a.checkNow)
	return await(ctx, passed)
}

// checkReadiness returns why load balancers should avoid this proxy, or nil. It disregards the cluster,
// whose outage would take all replicas out of service together.
func (p *proxy) checkReadiness() error {
	inst := p.current.Load()
	switch {
	case p.serving.Err() != nil:
		return errors.New("shutting down")
	case !p.listening.Load() || inst == nil || inst.alive.Err() != nil:
		return errors.New("the application is not serving")
	case !p.state.load().Ready():
		return errUnhealthy
	default:
		return nil
	}
}

func (p *proxy) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	if err := p.checkReadiness(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
