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

// The values of application.protocol, apart from 0, which means that it is not known yet.
const (
	speaksHTTP = iota + 1
	speaksGRPC
)

// application is the user's server behind the proxy. It runs the command, if there is one, and sends
// the proxy's own requests: health checks and callbacks.
//
// A proxy has one application, however often the server restarts. Each life of the server is an
// [instance]. An application is safe for concurrent use.
type application struct {
	*Config

	// The context a.present is canceled when the command has exited or, without a command, when the proxy has finished
	// with the application. Nothing is sent to the application after that.
	present  context.Context
	markGone context.CancelFunc // cancels present

	// upstream sends requests to whichever process listens on the application's port. Each instance has its own
	// upstream too, which refuses to connect after a restart.
	upstream *upstream
	// protocol is what health checks and callbacks use. It is 0 until the first response.
	protocol atomic.Int32

	// The health checks and the detection of hangs, in health.go, use these three.
	responded       atomic.Bool                   // the application has sent something since the previous tick
	checkNow        chan struct{}                 // requests a health check ahead of its time
	nextCheckPassed atomic.Pointer[chan struct{}] // is closed and replaced whenever a health check passes

	// abandonedSlots is a semaphore. When a client gives up, a goroutine takes a slot and keeps waiting for the
	// application's response, which would show that the application has not hung. See [upstreamConn].
	abandonedSlots chan struct{}

	// The "server" is the processes that listen on the application's port. The command may be only a wrapper that
	// starts them, such as a shell script.
	//
	// The channel a.exited is closed when both the command and the server are known to have exited. [guardedStore]
	// waits for that before it releases the keys of a crashed application. Without a command, it is never closed.
	exited chan struct{}
	// serverExited reports whether the processes that listened on the port have exited. It is nil unless
	// [findServer] has found them among those of the command.
	serverExited atomic.Pointer[func() bool]

	commandErr error                   // the command's result; set before present is canceled
	terminate  context.CancelFunc      // sends SIGTERM to the command
	kill       context.CancelCauseFunc // kills the command
}

// startApplication runs the command, if there is one. The caller must call stop.
func startApplication(c *Config) *application {
	a := &application{Config: c, checkNow: make(chan struct{}, 1), exited: make(chan struct{})}
	a.upstream = newUpstream(a.dial)
	a.abandonedSlots = make(chan struct{}, maxAbandoned)
	a.present, a.markGone = context.WithCancel(context.Background())
	a.nextCheckPassed.Store(new(make(chan struct{})))
	if c.Command == nil {
		a.terminate = a.markGone
		a.kill = func(error) {}
		return a
	}

	var process Process
	_, process.Port, _ = net.SplitHostPort(c.Upstream)
	process.Terminate, a.terminate = context.WithCancel(context.Background())
	process.Kill, a.kill = context.WithCancelCause(context.Background())
	go a.supervise(process)
	return a
}

// supervise runs the command. Afterwards, it closes a.exited if the server has provably exited too.
func (a *application) supervise(process Process) {
	defer a.markGone()
	a.commandErr = a.Command(process)

	serverExited := a.serverExited.Load()
	if serverExited == nil {
		return
	}
	if (*serverExited)() && a.refusesConnections() {
		close(a.exited)
	} else {
		a.Log.Warn("the command has exited, but its server has not; its keys must expire")
	}
}

// identifyServer finds the command's processes that listen on the upstream's port, so that supervise() can tell later
// whether they have exited. Call it before an instance gets its first key.
//
// The exit of the command alone proves nothing, because the server may run elsewhere, as with "docker
// run". Nor does a closed port, because the server may still be saving.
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

// refusesConnections reports whether nothing listens on the upstream's port.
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

	// Taking every slot of the semaphore waits for all the goroutines that hold one.
	for range maxAbandoned {
		a.abandonedSlots <- struct{}{}
	}
	return a.commandErr
}

// isExposed reports whether the application, which the proxy reaches at a loopback address, is known to listen on
// other addresses too. Clients could then bypass the proxy.
func (a *application) isExposed() bool {
	upstream, err := netip.ParseAddrPort(a.Upstream)
	if err != nil || !upstream.Addr().IsLoopback() {
		return false
	}
	// A server that also listens on the next address, such as 127.0.0.2, has bound all of them.
	neighbor := netip.AddrPortFrom(upstream.Addr().Next(), upstream.Port())
	return listenerID(neighbor) != unknownListener
}

// noteResponse records that the application has sent something, and so has not hung.
func (a *application) noteResponse() {
	if !a.responded.Load() { // writing the flag each time would make all requests contend for it
		a.responded.Store(true)
	}
}

// newRequest builds a health check or a callback.
func (a *application) newRequest(method, path string) *http.Request {
	r, _ := http.NewRequest(method, "http://"+a.Upstream+path, nil) // both were validated
	r.Header.Set("User-Agent", "leasenode-proxy")
	return r
}

// send sends a health check or a callback, reads the whole response, and returns its HTTP status.
func (a *application) send(ctx context.Context, via *upstream, r *http.Request) (int, error) {
	response, err := via.send(ctx, r)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	a.noteResponse()

	// Only a gRPC health check has its result in the body, and that is in the first few bytes.
	bodyPrefix, err := io.ReadAll(io.LimitReader(response.Body, int64(len(servingMessage))))
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if isGRPC(r.Header) {
		return grpcResult(response, bodyPrefix)
	}
	return response.StatusCode, nil
}

// dial connects to the application. It waits for up to the hang timeout, because a server that is
// merely busy can have a full accept queue.
func (a *application) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, a.HangTimeout)
	defer cancel()
	conn, err := a.system.dial(ctx, network, address)
	if _, ok := conn.(*net.TCPConn); ok {
		return &upstreamConn{Conn: conn, app: a}, nil
	}
	return conn, err
}
