package sidecar

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// exitTimeout is how long the application has between SIGTERM and SIGKILL.
const exitTimeout = 5 * time.Second

// application is the server behind the proxy, across its restarts. It is safe for concurrent use.
type application struct {
	*Config
	// present ends when the application has exited or the proxy leaves it. Nothing is sent after that.
	present   context.Context
	leave     context.CancelFunc
	transport httponce.Transport
	checkNow  chan struct{}
	passed    atomic.Pointer[chan struct{}] // is closed when the next health check passes

	// exited is closed when all processes have exited. It is nil without a command.
	exited    chan struct{}
	err       error // of the command; set before present ends
	terminate func()
	kill      context.CancelCauseFunc
}

// startApplication runs the command, if there is one. The caller must call stop.
func startApplication(c *Config) *application {
	a := &application{Config: c, transport: newTransport(dialUpstream), checkNow: make(chan struct{}, 1), kill: func(error) {}}
	a.present, a.leave = context.WithCancel(context.Background())
	a.passed.Store(new(make(chan struct{})))
	if !c.supervises() {
		return a
	}
	_, port, _ := net.SplitHostPort(c.Upstream)
	command := c.Command
	command.Env, command.Margin, command.Grace = append(slices.Clip(command.Env), "PORT="+port), c.TTL/10, min(c.TTL/100, 100*time.Millisecond)
	signals, terminate := supervisor.Terminator()
	ctx, kill := context.WithCancelCause(context.Background())
	a.exited, a.terminate, a.kill = make(chan struct{}), terminate, kill
	go func() {
		defer a.leave()
		// A lease that is renewed on time always has two thirds of its TTL left.
		a.err = command.Supervise(ctx, c.TTL*6/10, signals)
		if conn, err := net.DialTimeout("tcp", c.Upstream, time.Second); err == nil { // as after "docker run"
			_ = conn.Close()
			c.Log.Warn("the command has exited, but another process serves the upstream; its keys must expire")
		} else {
			close(a.exited)
		}
	}()
	return a
}

// stop returns when the command has exited, with an error unless it did so because of the SIGTERM.
func (a *application) stop() error {
	defer a.transport.CloseIdleConnections()
	if !a.supervises() {
		a.leave()
		return nil
	}
	a.terminate()
	defer time.AfterFunc(exitTimeout, func() { a.kill(fmt.Errorf("it did not exit within %v of SIGTERM", exitTimeout)) }).Stop()
	<-a.present.Done()
	if exit, ok := errors.AsType[*supervisor.ExitError](a.err); ok && exit.Code == supervisor.SignalCode(syscall.SIGTERM) {
		return nil
	}
	return a.err
}

// isExposed reports whether an upstream on 127.0.0.1 is known to listen on other addresses too.
func (a *application) isExposed() bool {
	upstream, err := netip.ParseAddrPort(a.Upstream)
	return err == nil && upstream.Addr().IsLoopback() && listenerID(netip.AddrPortFrom(upstream.Addr().Next(), upstream.Port())) != 0
}

// healthTimeout is how long the application may go without passing a health check.
func (a *application) healthTimeout() time.Duration { return a.TTL * 8 / 10 }

// check makes one health check.
func (a *application) check(ctx context.Context, via httponce.Transport) error {
	ctx, cancel := context.WithTimeout(ctx, a.healthTimeout())
	defer cancel()
	method, path := http.MethodGet, a.Health
	if path == "" {
		method, path = http.MethodOptions, "/"
	}
	status, err := send(ctx, via, a.request(method, path))
	switch {
	case err != nil:
		return err
	case a.Health != "" && status >= http.StatusBadRequest:
		return fmt.Errorf("GET %s: status %d", path, status)
	}
	close(*a.passed.Swap(new(make(chan struct{}))))
	return nil
}

// awaitHealthy returns true when a health check passes, or false when ctx ends.
func (a *application) awaitHealthy(ctx context.Context) bool {
	passed := *a.passed.Load()
	wakeup.Signal(a.checkNow)
	return await(ctx, passed)
}

func (a *application) request(method, path string) *http.Request {
	r, _ := http.NewRequest(method, "http://"+a.Upstream+path, nil) // both were validated
	r.Header.Set("User-Agent", "leasenode-proxy")
	return r
}

// send returns the status of a response that has been received completely.
func send(ctx context.Context, via httponce.Transport, r *http.Request) (int, error) {
	response, err := via.Send(ctx, r)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return 0, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	return response.StatusCode, nil
}

// dialUpstream allows for a server whose accept queue is full.
func dialUpstream(ctx context.Context, network, address string) (net.Conn, error) {
	return (&net.Dialer{Timeout: 30 * time.Second}).DialContext(ctx, network, address)
}

// newTransport closes idle connections before servers do: Gunicorn waits 2 s, and Node.js 5 s.
func newTransport(dial func(context.Context, string, string) (net.Conn, error)) httponce.Transport {
	return httponce.NewTransport(&http.Transport{DialContext: dial, IdleConnTimeout: time.Second / 2, MaxIdleConnsPerHost: 1024})
}

// await reports whether c was ready before ctx ended.
func await[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}
