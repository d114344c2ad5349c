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

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

const (
	// retryInterval is the time between health checks of an application that is not listening.
	retryInterval = 50 * time.Millisecond
	// startupTime is how long an application may take to start before its failed checks are logged.
	startupTime = 3 * time.Second
	// warnInterval is the time between two warnings about failed checks.
	warnInterval = 10 * time.Second
)

// errUnhealthy means that the application has failed the check of --health.
var errUnhealthy = errors.New("the application fails --health")

// checkLoop checks the application's health until ctx ends.
func (p *proxy) checkLoop(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	nextWarningAt := p.now() + startupTime
	for ctx.Err() == nil {
		result := make(chan error, 1)
		checks.Go(func() { result <- p.checkHealth(ctx) })
		select {
		case err := <-result:
			starting := p.current.Load() == nil // later failures are logged as changes of health
			if err != nil && starting && ctx.Err() == nil && p.now() >= nextWarningAt {
				p.logFailedCheck(err)
				nextWarningAt = p.now() + warnInterval
			}
			p.awaitNextCheck(ctx, intervalAfter(err))
		case <-time.After(p.HangTimeout / 4):
			// The check may be stuck behind a busy worker of the application, so start another, which may reach a
			// free one. The slow check is not canceled: it keeps its place in the application's queue, and records
			// its own result.
		}
	}
}

// intervalAfter returns the time until the next check, given the result of the previous one.
func intervalAfter(err error) time.Duration {
	if err == nil || errors.Is(err, errUnhealthy) {
		return core.TickInterval
	}
	return retryInterval // there was no response, as when the application is still starting
}

func (p *proxy) awaitNextCheck(ctx context.Context, interval time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(interval):
	case <-p.app.vitals.checkWanted: // another goroutine wants a check now
	}
}

func (p *proxy) logFailedCheck(err error) {
	if errors.Is(err, errUnhealthy) {
		p.Log.Warn("the health check fails; correct --health, or omit it if the application has no such check", "error", err)
		return
	}
	p.Log.Warn("the application does not respond yet; it must listen on --upstream, or else on $PORT",
		"upstream", p.Upstream, "error", err)
}

// checkHealth makes one health check, and records its result.
func (p *proxy) checkHealth(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.HangTimeout)
	defer cancel()
	nextPass, began := p.app.vitals.nextPass.Load(), p.now()
	status, err := p.app.sendCheck(ctx, p.upstreamForCheck())
	dropped := ctx.Err() == nil && errors.Is(err, httponce.ErrMaybeExecuted)
	overtaken := time.Duration(p.app.vitals.answeredSentAt.Load()) > began+core.TickInterval
	stuck := errors.Is(ctx.Err(), context.DeadlineExceeded) && overtaken && nextPass == p.app.vitals.nextPass.Load()
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
		// The proxy has run out of file descriptors or ports, and could not send the check. Count that as a
		// response, so that the application is not killed for a silence that is not its fault.
		p.app.vitals.noteResponse()
		return err
	case err != nil:
		if p.Health != "" && (dropped || stuck) {
			p.updateState((*core.Core).CheckFailed)
		}
		return err
	case p.Health != "" && status >= http.StatusBadRequest: // without --health, any response passes
		p.updateState((*core.Core).CheckFailed)
		return fmt.Errorf("%w: %s: status %d", errUnhealthy, p.Health, status)
	}

	p.updateState((*core.Core).CheckPassed)
	p.app.vitals.notePassedCheck()
	return nil
}

// upstreamForCheck returns the connections on which to send a check. It prefers those of the current [instance],
// because dialing through them detects that the application has restarted.
func (p *proxy) upstreamForCheck() *upstream {
	if inst := p.current.Load(); inst != nil && inst.alive.Err() == nil {
		return inst.upstream
	}
	return p.app.upstream
}

// sendCheck sends a health check in the application's protocol, and returns the HTTP status.
func (a *application) sendCheck(ctx context.Context, via *upstream) (int, error) {
	switch known := a.protocol(); {
	case known == speaksGRPC || a.Health == grpcHealthMethod:
		return a.sendGRPCCheck(ctx, via)
	case known == speaksHTTP:
		return a.sendHTTPCheck(ctx, via)
	default:
		return a.detectProtocol(ctx, via)
	}
}

// detectProtocol sends a health check in HTTP/1 and, if that fails, in gRPC.
func (a *application) detectProtocol(ctx context.Context, via *upstream) (int, error) {
	status, httpErr := a.sendHTTPCheck(ctx, via)
	if httpErr == nil || errors.Is(httpErr, syscall.ECONNREFUSED) { // gRPC would be refused too
		return status, httpErr
	}
	status, grpcErr := a.sendGRPCCheck(ctx, via)
	if grpcErr != nil {
		return 0, httpErr
	}
	return status, nil
}

func (a *application) sendHTTPCheck(ctx context.Context, via *upstream) (int, error) {
	status, err := a.send(ctx, via, a.httpCheck())
	if err != nil {
		return 0, err
	}
	a.setProtocol(speaksHTTP)
	return status, nil
}

func (a *application) sendGRPCCheck(ctx context.Context, via *upstream) (int, error) {
	status, err := a.send(ctx, via, a.grpcRequest(cmp.Or(a.Health, grpcHealthMethod)))
	if err != nil {
		return 0, err
	}
	a.setProtocol(speaksGRPC)
	return status, nil
}

func (a *application) httpCheck() *http.Request {
	if a.Health == "" {
		return a.newRequest(http.MethodOptions, "/")
	}
	return a.newRequest(http.MethodGet, a.Health)
}

var errHung = errors.New("the application has not responded to anything")

// tickLoop enforces the timeouts of the application and of the clients, until ctx ends. It also tells the core of
// the oldest request that a slow client blocks, because an application that waits for such a client is silent
// without having hung.
func (p *proxy) tickLoop(ctx context.Context) {
	ticker := time.NewTicker(core.TickInterval)
	defer ticker.Stop()
	for await(ctx, ticker.C) {
		var activity core.Activity
		activity.OldestBlocked = p.requests.tick(p.ClientTimeout)
		activity.Responded = p.app.vitals.takeResponded()
		p.updateState(func(c *core.Core) { c.Tick(p.now(), activity) })
	}
}

// updateState changes the proxy's state, and kills an application that has hung.
func (p *proxy) updateState(change func(*core.Core)) {
	p.state.update(func(c *core.Core) {
		change(c)
		inst := p.current.Load()
		if inst == nil { // no health check has passed yet
			return
		}
		if c.Health() == core.Hung {
			err := fmt.Errorf("%w for %v (--hang-timeout)", errHung, p.HangTimeout)
			inst.end(err)
			p.app.kill(err)
		}
	})
}
