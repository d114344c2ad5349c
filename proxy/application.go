package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// The values of application.protocol.
const (
	speaksHTTP = iota + 1
	speaksGRPC
)

// application is the server behind the proxy, across its restarts. It is safe for concurrent use.
type application struct {
	*Config
	// present ends when the application has exited or the proxy leaves it. Nothing is sent after that.
	present  context.Context
	leave    context.CancelFunc
	upstream *upstream
	protocol atomic.Int32 // of health checks and callbacks; 0 until the first response

	responded atomic.Bool   // since the previous tick
	abandoned chan struct{} // a semaphore; see [upstreamConn]
	checkNow  chan struct{}
	passed    atomic.Pointer[chan struct{}] // is closed when the next health check passes

	// exited is closed when all processes have exited, which is never known without a command.
	exited       chan struct{}
	serverExited atomic.Pointer[func() bool] // see [findServer]; nil if the server is not among them
	err          error                       // of the command; set before present ends
	terminate    context.CancelFunc
	kill         context.CancelCauseFunc
}

// startApplication runs the command, if there is one. The caller must call stop.
func startApplication(c *Config) *application {
	a := &application{Config: c, checkNow: make(chan struct{}, 1), exited: make(chan struct{})}
	a.upstream = newUpstream(a.dial)
	a.abandoned = make(chan struct{}, maxAbandoned)
	a.present, a.leave = context.WithCancel(context.Background())
	a.passed.Store(new(make(chan struct{})))
	if c.Command == nil {
		a.terminate = a.leave
		a.kill = func(error) {}
		return a
	}
	var run Process
	_, run.Port, _ = net.SplitHostPort(c.Upstream)
	run.Terminate, a.terminate = context.WithCancel(context.Background())
	run.Kill, a.kill = context.WithCancelCause(context.Background())
	go a.supervise(run)
	return a
}

func (a *application) supervise(run Process) {
	defer a.leave()
	a.err = a.Command(run)
	switch serverExited := a.serverExited.Load(); {
	case serverExited == nil:
	case (*serverExited)() && a.refusesConnections():
		close(a.exited)
	default:
		a.Log.Warn("the command has exited, but its server has not; its keys must expire")
	}
}

// identifyServer must precede the first key of an instance. The exit of the command says nothing about a server
// that runs elsewhere, as with "docker run". Nor does a closed port: the server may still be saving.
func (a *application) identifyServer() error {
	if a.Command == nil {
		return nil
	}
	_, port, _ := net.SplitHostPort(a.Upstream)
	exited, err := a.system.findServer(port)
	if err != nil {
		a.serverExited.Store(nil)
		return err
	}
	a.serverExited.Store(&exited)
	return nil
}

func (a *application) refusesConnections() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := a.dial(ctx, "tcp", a.Upstream)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// stop terminates the command, and returns its error when it has exited, however long that takes.
func (a *application) stop() error {
	defer a.upstream.closeIdleConnections()
	a.terminate()
	<-a.present.Done()
	for range maxAbandoned {
		a.abandoned <- struct{}{}
	}
	return a.err
}

// isExposed reports whether an upstream on 127.0.0.1 is known to listen on other addresses too.
func (a *application) isExposed() bool {
	upstream, err := netip.ParseAddrPort(a.Upstream)
	if err != nil || !upstream.Addr().IsLoopback() {
		return false
	}
	return listenerID(netip.AddrPortFrom(upstream.Addr().Next(), upstream.Port())) != 0
}

// noteResponse records a sign of life.
func (a *application) noteResponse() {
	if !a.responded.Load() { // a store would contend with every other request
		a.responded.Store(true)
	}
}

// request returns a request of the proxy's own.
func (a *application) request(method, path string) *http.Request {
	r, _ := http.NewRequest(method, "http://"+a.Upstream+path, nil) // both were validated
	r.Header.Set("User-Agent", "leasenode-proxy")
	return r
}

// send returns the status of a response that has been received completely.
func (a *application) send(ctx context.Context, via *upstream, r *http.Request) (int, error) {
	response, err := via.send(ctx, r)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	a.noteResponse()
	start, err := io.ReadAll(io.LimitReader(response.Body, int64(len(servingMessage))))
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if isGRPC(r.Header) {
		return grpcResult(response, start)
	}
	return response.StatusCode, nil
}

// dial allows for a busy server, whose accept queue is full.
func (a *application) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, a.HangTimeout)
	defer cancel()
	conn, err := a.system.dial(ctx, network, address)
	if _, ok := conn.(*net.TCPConn); ok {
		return &upstreamConn{Conn: conn, app: a}, nil
	}
	return conn, err
}
