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

	"github.com/leasenode/leasenode/internal/base/httponce"
)

var errExited = errors.New("the application has exited")

// protocol is what health checks and callbacks use.
type protocol int32

const (
	unknownProtocol protocol = iota // the application has not responded yet
	speaksHTTP
	speaksGRPC
)

// application runs the command, if there is one, and sends the health checks and callbacks. It is safe for concurrent
// use.
type application struct {
	*Config

	// present is canceled when the command exits. Without a command, stop cancels it. Nothing is sent to the
	// application after that.
	present  context.Context
	markGone context.CancelFunc // cancels instances, and then present
	// instances is the parent of each instance's context. It ends first, so that whoever sees the exit also finds the
	// instance ended.
	instances context.Context

	// upstream sends requests to whichever process listens at [Config.Upstream]. Each instance has its own
	// upstream too, which refuses to connect after a restart.
	upstream      *upstream
	knownProtocol atomic.Int32 // see [application.protocol]

	vitals *vitals      // its signs of life
	server *serverWatch // learns when the process that listens on the port exits

	// When a client gives up on a request, the proxy keeps listening for the application's response, which is a sign of
	// life. abandonedSlots limits the connections that stay open for that; see [upstreamConn].
	abandonedSlots semaphore

	running    *runningCommand // nil without a command
	commandErr error           // the command's result; set before present is canceled
}

// runningCommand signals the command.
type runningCommand struct {
	terminate func() // sends SIGTERM
	kill      func(reason error)
}

// startApplication runs the command, if there is one. The caller must call stop.
func startApplication(c *Config, maxAbandoned int) *application {
	a := &application{Config: c, vitals: newVitals(), abandonedSlots: make(semaphore, maxAbandoned)}
	a.server = &serverWatch{Config: c, dial: a.dial}
	a.upstream = newUpstream(a.dial)
	present, endPresent := context.WithCancel(context.Background())
	instances, endInstances := context.WithCancelCause(context.Background())
	a.present, a.instances = present, instances
	a.markGone = func() {
		endInstances(errExited)
		endPresent()
	}
	if c.Command != nil {
		a.running = a.startCommand()
	}
	return a
}

// startCommand runs [Config.Command], which signals the process when one of the contexts in its argument ends.
func (a *application) startCommand() *runningCommand {
	_, port, _ := net.SplitHostPort(a.Upstream)
	terminateCtx, terminate := context.WithCancel(context.Background())
	killCtx, kill := context.WithCancelCause(context.Background())
	go a.supervise(Process{Port: port, Terminate: terminateCtx, Kill: killCtx})
	return &runningCommand{terminate: terminate, kill: kill}
}

// supervise runs the command until it exits.
func (a *application) supervise(process Process) {
	defer a.markGone()
	a.commandErr = a.Command(process)
	a.server.confirmExit()
}

func (a *application) isGone() bool { return a.present.Err() != nil }

func (a *application) protocol() protocol { return protocol(a.knownProtocol.Load()) }

func (a *application) setProtocol(p protocol) { a.knownProtocol.Store(int32(p)) }

// stop terminates the command, and returns its error when it has exited, however long that takes.
func (a *application) stop() error {
	defer a.upstream.closeIdleConnections()
	if a.running != nil {
		a.running.terminate()
		<-a.present.Done()
	} else {
		a.markGone()
	}
	a.awaitAbandoned()
	return a.commandErr
}

// kill kills the command, if there is one.
func (a *application) kill(reason error) {
	if a.running != nil {
		a.running.kill(reason)
	}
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
