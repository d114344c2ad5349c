// Package app runs the application behind a proxy, checks its health, and holds the connections to it. It knows no
// tenant, lease or database.
//
// A [Run] lasts from the start of the command until its exit. A [Server] is what listens on its port, until that exits,
// restarts or hangs. Any response shows that the application has not hung, whatever its status.
package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// ErrExited is the cause of a server's end when its command has exited.
var ErrExited = errors.New("the application has exited")

// Config is the same for all runs of a proxy.
type Config struct {
	// Command runs the application until it exits. It is nil if something else runs it.
	Command func(Process) error
	// Health is the path of the health check, or empty if any response passes.
	Health string
	// HangTimeout is how long the application may send nothing.
	HangTimeout time.Duration
	// Window is how many bytes of a gRPC response are buffered, and MaxAbandoned how many connections stay open for
	// clients that have left.
	Window       int64
	MaxAbandoned int
	// These say what happens if the application listens outside loopback.
	WarnsOfExposure, RejectsExposure bool
	// AwaitsExit reports whether a closed port is expected.
	AwaitsExit func() bool

	// Dial and FindServer are the functions of those names, except in a simulation.
	Dial       dialFunc
	FindServer func(port string) (exited func() bool, err error)
	Clock      lease.Clock
	Log        *slog.Logger
	// Go starts a goroutine for which the proxy waits. All end with their run.
	Go func(func())
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Process describes a run of [Config.Command].
type Process struct {
	// Port is where the application must listen.
	Port string
	// Terminate is canceled when the application must get SIGTERM.
	Terminate context.Context
	// Kill is canceled when the application must be killed.
	Kill context.Context
	// LeaderOnly means that the run is for one grant of the key. Otherwise it begins with the proxy.
	LeaderOnly bool
	Grant
}

// Grant is what a run of the command gets with the key. It is zero without [Process.LeaderOnly].
type Grant struct {
	// Lease is the permission to run. The command must be stopped before it expires, even if this process is paused.
	Lease *holder.Lease
	// Margin is how long before its expiry the lease is fenced.
	Margin time.Duration
	// Database is the path of the key's SQLite file, or empty without --sqlite.
	Database string
}

// Exit says how a run has ended. It is zero until then, and without a command.
type Exit struct {
	// Err is the command's result.
	Err error
	// Crashed means that the command has returned without being told to.
	Crashed bool
	// Confirmed means that its server is known to have exited too.
	Confirmed bool
}

// appProtocol is what health checks and callbacks use.
type appProtocol int32

const (
	unknownProtocol appProtocol = iota // the application has not responded yet
	speaksHTTP
	speaksGRPC
)

// Run is one run of the application. It runs the command, if there is one, checks its health, and learns when it has
// exited. It is safe for concurrent use.
type Run struct {
	config Config

	address   string                      // where it listens
	reachedAt atomic.Pointer[net.TCPAddr] // what address has last resolved to, or nil

	// wanted ends when the application is told to stop, or is gone. Its health is checked until then.
	wanted    context.Context
	terminate context.CancelFunc // cancels wanted, which sends the command SIGTERM
	killed    context.Context
	kill      context.CancelCauseFunc // cancels killed, which sends the command SIGKILL
	// present ends when the command has exited or, without a command, with wanted. Nothing is sent to the application
	// after that.
	present  context.Context
	markGone context.CancelFunc // cancels servers, and then present
	// servers is the parent of each server's context. It ends first, so that whoever sees the exit also finds the
	// server ended.
	servers context.Context

	// upstream sends requests to whichever process listens at address. Each server has its own upstream too, which
	// refuses to connect after a restart.
	upstream      *upstream
	knownProtocol atomic.Int32           // see [Run.protocol]
	bodySupport   atomic.Int32           // the bodySupport of its latest health check
	server        atomic.Pointer[Server] // the latest; nil until a health check has passed
	vitals        *vitals                // its signs of life

	// When a client gives up on a request, the proxy keeps listening for the application's response, which is a sign of
	// life. abandonedSlots limits the connections that stay open for that; see [upstreamConn].
	abandonedSlots chan struct{}

	exit atomic.Pointer[Exit] // replaced before present ends

	mu        sync.Mutex
	monitor   core.Monitor
	missing   StartError // what the start is waiting for; zero once it is complete
	nextLogAt time.Duration
}

// Start begins a run whose server will listen at address. grant is zero unless the run is for one.
func Start(c Config, address string, grant Grant) *Run {
	a := newRun(c, address)
	c.Go(func() { a.run(grant) })
	return a
}

func newRun(c Config, address string) *Run {
	a := &Run{
		config:         c,
		address:        address,
		vitals:         newVitals(),
		abandonedSlots: make(chan struct{}, c.MaxAbandoned),
		monitor:        core.NewMonitor(c.HangTimeout),
		missing:        StartError{Hint: hintNoResponse},
		nextLogAt:      c.Clock.Monotonic() + startupTime,
	}
	a.exit.Store(new(Exit))
	a.upstream = newUpstream(a.dial, c.Window)
	present, endPresent := context.WithCancel(context.Background())
	servers, endServers := context.WithCancelCause(context.Background())
	a.present, a.servers = present, servers
	a.markGone = func() {
		endServers(ErrExited)
		endPresent()
	}
	a.wanted, a.terminate = context.WithCancel(present)
	a.killed, a.kill = context.WithCancelCause(context.Background())
	return a
}

// run returns when the application is gone.
func (a *Run) run(grant Grant) {
	var checks sync.WaitGroup
	checks.Go(func() { a.checkLoop(a.wanted) })
	if a.config.Command != nil {
		err := a.config.Command(Process{Port: a.port(), Terminate: a.wanted, Kill: a.killed, LeaderOnly: grant.Lease != nil, Grant: grant})
		crashed := a.wanted.Err() == nil
		a.exit.Store(&Exit{Err: err, Crashed: crashed, Confirmed: a.confirmExit()})
	} else {
		<-a.wanted.Done()
	}
	a.markGone()
	checks.Wait()
	a.awaitAbandoned()
	a.upstream.closeIdleConnections()
}

func (a *Run) port() string {
	_, port, _ := net.SplitHostPort(a.address)
	return port
}

func (a *Run) now() time.Duration { return a.config.Clock.Monotonic() }

// Address returns where the application listens.
func (a *Run) Address() string { return a.address }

// Present returns a context that ends when the command has exited or, without a command, at [Run.Terminate].
func (a *Run) Present() context.Context { return a.present }

// Exit returns how the run has ended.
func (a *Run) Exit() Exit { return *a.exit.Load() }

// Terminate has the command sent SIGTERM, and ends the health checks. It does not wait.
func (a *Run) Terminate() { a.terminate() }

// Stop is like Terminate, but waits for up to timeout, and then has the command killed.
func (a *Run) Stop(timeout time.Duration) {
	a.terminate()
	if wakeup.Sleep(a.present, timeout) {
		a.kill(fmt.Errorf("it has not exited within %v of SIGTERM (--drain-timeout)", timeout))
	}
}

func (a *Run) protocol() appProtocol { return appProtocol(a.knownProtocol.Load()) }

func (a *Run) setProtocol(p appProtocol) { a.knownProtocol.Store(int32(p)) }

// newRequest builds a health check or a callback.
func (a *Run) newRequest(method, path string) *http.Request {
	r, _ := http.NewRequest(method, "http://"+a.address+path, nil) // both were validated
	r.Header.Set("User-Agent", "leasenode-proxy")
	return r
}

// send sends a health check or a callback, reads the whole response, and returns its HTTP status.
func (a *Run) send(ctx context.Context, via *upstream, r *http.Request) (int, error) {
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
	if IsGRPC(r.Header) {
		return grpcResult(response, bodyPrefix)
	}
	if r.Method != http.MethodPost { // not a callback
		a.bodySupport.Store(int32(bodySupportOf(response)))
	}
	return response.StatusCode, nil
}

// dial connects to the application. It waits for up to the hang timeout, because a server that is
// merely busy can have a full accept queue.
func (a *Run) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, a.config.HangTimeout)
	defer cancel()
	conn, err := a.config.Dial(ctx, network, address)
	if _, ok := conn.(*net.TCPConn); ok {
		reached, _ := conn.RemoteAddr().(*net.TCPAddr)
		a.reachedAt.Store(reached)
		return &upstreamConn{Conn: conn, app: a}, nil
	}
	return conn, err
}
