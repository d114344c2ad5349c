package proxy

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// protocol is what health checks and callbacks use.
type protocol int32

const (
	unknownProtocol protocol = iota // the application has not responded yet
	speaksHTTP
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
	upstream      *upstream
	knownProtocol atomic.Int32 // see [application.protocol]

	vitals         *vitals
	server         *serverWatch
	abandonedSlots semaphore // one for each [upstreamConn] that awaits a response after its client has left

	commandErr error                   // the command's result; set before present is canceled
	terminate  context.CancelFunc      // sends SIGTERM to the command
	kill       context.CancelCauseFunc // kills the command
}

// startApplication runs the command, if there is one. The caller must call stop.
func startApplication(c *Config) *application {
	a := &application{Config: c, vitals: newVitals(), abandonedSlots: make(semaphore, maxAbandoned)}
	a.server = &serverWatch{Config: c, dial: a.dial, exited: make(chan struct{})}
	a.upstream = newUpstream(a.dial)
	a.present, a.markGone = context.WithCancel(context.Background())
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

// supervise runs the command until it exits.
func (a *application) supervise(process Process) {
	defer a.markGone()
	a.commandErr = a.Command(process)
	a.server.confirmExit()
}

func (a *application) protocol() protocol { return protocol(a.knownProtocol.Load()) }

func (a *application) setProtocol(p protocol) { a.knownProtocol.Store(int32(p)) }

// stop terminates the command, and returns its error when it has exited, however long that takes.
func (a *application) stop() error {
	defer a.upstream.closeIdleConnections()
	a.terminate()
	<-a.present.Done()
	a.abandonedSlots.acquireAll()
	return a.commandErr
}

// isExposed reports whether the application, which the proxy reaches at a loopback address, is known to listen on
// other addresses too. Clients could then bypass the proxy.
func (a *application) isExposed() bool {
	address, err := netip.ParseAddrPort(a.Upstream)
	if err != nil || !address.Addr().IsLoopback() {
		return false
	}
	// A server that also listens on the next address, such as 127.0.0.2, has bound all of them.
	neighbor := netip.AddrPortFrom(address.Addr().Next(), address.Port())
	return listenerID(neighbor) != unknownListener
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
	a.vitals.noteResponse()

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
