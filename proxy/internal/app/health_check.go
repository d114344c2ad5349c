package app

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
	// startupTime is how long an application may take to start before the log says what is missing.
	startupTime = 3 * time.Second
	// warnInterval is the time between two such messages.
	warnInterval = 10 * time.Second
)

// What the start of any run can be waiting for.
const (
	hintNoResponse = "the application does not respond yet; it must listen on --upstream, or else on $PORT"
	hintUnhealthy  = "the start is waiting for --health, which responds with status %d"
)

// StartError says what a start of the application is waiting for, or why it has failed.
type StartError struct {
	Hint  string // also says what to do; clients see it, so it has no addresses or paths
	Cause error  // may be nil
}

func (e StartError) Error() string {
	if e.Cause == nil {
		return e.Hint
	}
	return e.Hint + ": " + e.Cause.Error()
}

// ErrUnhealthy means that the application has failed the check of --health.
var ErrUnhealthy = errors.New("the application fails --health")

// checkLoop checks the application's health until ctx ends.
func (a *Run) checkLoop(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	for ctx.Err() == nil {
		result := make(chan error, 1)
		checks.Go(func() { result <- a.checkHealth(ctx) })
		select {
		case err := <-result:
			a.noteCheckDuringStart(err)
			a.awaitNextCheck(ctx, intervalAfter(err))
		case <-time.After(a.config.HangTimeout / 4):
			// The check may be stuck behind a busy worker of the application, so start another, which may reach a
			// free one. The slow check is not canceled: it keeps its place in the application's queue, and records
			// its own result.
		}
	}
}

// intervalAfter returns the time until the next check, given the result of the previous one.
func intervalAfter(err error) time.Duration {
	if _, unhealthy := errors.AsType[StartError](err); err == nil || unhealthy {
		return core.TickInterval
	}
	return retryInterval // there was no response, as when the application is still starting
}

func (a *Run) awaitNextCheck(ctx context.Context, interval time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(interval):
	case <-a.vitals.checkWanted: // another goroutine wants a check now
	}
}

// noteCheckDuringStart records why a check has failed. Later failures are logged as changes of health.
func (a *Run) noteCheckDuringStart(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch missing, unhealthy := errors.AsType[StartError](err); {
	case err == nil || a.server.Load() != nil:
	case unhealthy:
		a.missing = missing
	default:
		a.missing = StartError{hintNoResponse, err}
	}
}

// SetMissing records what the start is waiting for. The zero value means nothing.
func (a *Run) SetMissing(missing StartError) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.missing = missing
}

// logSlowStart logs what the start is waiting for, if that is due. It is no warning, because a good start can be slow.
func (a *Run) logSlowStart() {
	a.mu.Lock()
	missing := a.missing
	due := missing.Hint != "" && a.now() >= a.nextLogAt
	if due {
		a.nextLogAt = a.now() + warnInterval
	}
	a.mu.Unlock()
	if due {
		a.config.Log.Info(missing.Hint, "upstream", a.address, "error", missing.Cause)
	}
}

// checkHealth makes one health check, and records its result. It returns a [StartError] for a failing status.
func (a *Run) checkHealth(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, a.config.HangTimeout)
	defer cancel()
	nextPass, began := a.vitals.nextPass.Load(), a.now()
	status, err := a.sendCheck(ctx, a.upstreamForCheck())
	dropped := ctx.Err() == nil && errors.Is(err, httponce.ErrMaybeExecuted)
	overtaken := time.Duration(a.vitals.answeredSentAt.Load()) > began+core.TickInterval
	stuck := errors.Is(ctx.Err(), context.DeadlineExceeded) && overtaken && nextPass == a.vitals.nextPass.Load()
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
		// The proxy has run out of file descriptors or ports, and could not send the check. Count that as a
		// response, so that the application is not killed for a silence that is not its fault.
		a.vitals.noteResponse()
		return err
	case err != nil:
		if a.config.Health != "" && (dropped || stuck) {
			a.updateMonitor((*core.Monitor).CheckFailed)
		}
		return err
	case a.config.Health != "" && status >= http.StatusBadRequest: // without --health, any response passes
		a.updateMonitor((*core.Monitor).CheckFailed)
		return StartError{fmt.Sprintf(hintUnhealthy, status), fmt.Errorf("%w: %s", ErrUnhealthy, a.config.Health)}
	}

	a.updateMonitor((*core.Monitor).CheckPassed)
	a.vitals.notePassedCheck()
	return nil
}

// Probe sends a health check whose result does not count, and reports whether there is any response within
// [Config.HangTimeout].
func (a *Run) Probe(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, a.config.HangTimeout)
	defer cancel()
	_, err := a.sendCheck(ctx, a.upstreamForCheck())
	return err == nil
}

// upstreamForCheck returns the connections on which to send a check. It prefers those of the current server,
// because dialing through them detects that the application has restarted.
func (a *Run) upstreamForCheck() *upstream {
	if s := a.server.Load(); s != nil && s.alive.Err() == nil {
		return s.upstream
	}
	return a.upstream
}

// sendCheck sends a health check in the application's protocol, and returns the HTTP status.
func (a *Run) sendCheck(ctx context.Context, via *upstream) (int, error) {
	switch known := a.protocol(); {
	case known == speaksGRPC || a.config.Health == grpcHealthMethod:
		return a.sendGRPCCheck(ctx, via)
	case known == speaksHTTP:
		return a.sendHTTPCheck(ctx, via)
	default:
		return a.detectProtocol(ctx, via)
	}
}

// detectProtocol sends a health check in HTTP/1 and, if that fails, in gRPC.
func (a *Run) detectProtocol(ctx context.Context, via *upstream) (int, error) {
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

func (a *Run) sendHTTPCheck(ctx context.Context, via *upstream) (int, error) {
	status, err := a.send(ctx, via, a.httpCheck())
	if err != nil {
		return 0, err
	}
	a.setProtocol(speaksHTTP)
	return status, nil
}

func (a *Run) sendGRPCCheck(ctx context.Context, via *upstream) (int, error) {
	status, err := a.send(ctx, via, a.grpcRequest(cmp.Or(a.config.Health, grpcHealthMethod)))
	if err != nil {
		return 0, err
	}
	a.setProtocol(speaksGRPC)
	return status, nil
}

func (a *Run) httpCheck() *http.Request {
	if a.config.Health == "" {
		return a.newRequest(http.MethodOptions, "/")
	}
	return a.newRequest(http.MethodGet, a.config.Health)
}

// ErrHung is the cause of a server's end after [Config.HangTimeout].
var ErrHung = errors.New("the application has not responded to anything")

// Tick enforces the timeouts. Call it every [core.TickInterval], with the time at which the oldest request that a slow
// client blocks was sent. An application that waits for such a client is silent without having hung.
func (a *Run) Tick(oldestBlocked time.Duration) {
	if a.wanted.Err() == nil {
		activity := core.Activity{Responded: a.vitals.takeResponded(), OldestBlocked: oldestBlocked}
		a.updateMonitor(func(m *core.Monitor) { m.Tick(a.now(), activity) })
		a.logSlowStart()
	}
}

// updateMonitor changes the application's health, and kills an application that has hung.
func (a *Run) updateMonitor(change func(*core.Monitor)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change(&a.monitor)
	if s := a.server.Load(); s != nil && a.monitor.Health() == core.Hung {
		err := fmt.Errorf("%w for %v (--hang-timeout)", ErrHung, a.config.HangTimeout)
		s.end(err)
		a.kill(err)
	}
}

// Condition returns the application's health, and what its start is waiting for. Both are zero for a nil run, and for
// one that is stopping.
func (a *Run) Condition() (core.Monitor, StartError) {
	if a == nil || a.wanted.Err() != nil {
		return core.Monitor{}, StartError{}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.monitor, a.missing
}
