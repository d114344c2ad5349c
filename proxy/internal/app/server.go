package app

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// ErrForeignServer means that the processes that listen on the application's port are certainly not the command's.
var ErrForeignServer = errors.New("a process outside the command listens on the upstream's port")

// Server is the processes that listen on the application's port, from a passed health check until they exit, restart
// or hang. It can differ from the command: "docker run" may exit while its server keeps running.
type Server struct {
	app *Run

	// alive ends when the server may have lost its state, or has hung.
	alive context.Context
	end   context.CancelCauseFunc // cancels alive

	upstream *upstream      // connects only to this server
	listener pinnedListener // recognizes a restart by the new listening socket

	haveExited  func() bool // reports whether its processes are all gone; nil unless they are among the command's
	identifyErr error       // why they are not
}

// AwaitServer waits until a health check passes, and returns the server that has responded. The error is the cause of ctx,
// or says that the server is exposed.
func (a *Run) AwaitServer(ctx context.Context) (*Server, error) {
	if !a.AwaitHealthy(ctx) {
		return nil, context.Cause(ctx)
	}
	if err := a.rejectExposure(ctx); err != nil {
		return nil, err
	}
	return a.beginServer(), nil
}

// AnyServer returns whichever process listens on the port, even after a restart. It has no keys, and must not be ended.
func (a *Run) AnyServer() *Server { return &Server{app: a, alive: a.present, upstream: a.upstream} }

// Run returns the run that the server belongs to.
func (s *Server) Run() *Run { return s.app }

// Alive returns a context that ends when the server may have lost its state, or has hung. It then gets no connection.
func (s *Server) Alive() context.Context { return s.alive }

// End ends [Server.Alive].
func (s *Server) End(cause error) { s.end(cause) }

// Unidentified returns why the exit of the command's server cannot be confirmed, or nil.
func (s *Server) Unidentified() error { return s.identifyErr }

// CloseIdleConnections is for a server that has ended.
func (s *Server) CloseIdleConnections() { s.upstream.closeIdleConnections() }

// beginServer returns the server that has just passed a health check.
func (a *Run) beginServer() *Server {
	s := &Server{app: a}
	s.alive, s.end = context.WithCancelCause(a.servers)
	s.upstream = newUpstream(s.dial, a.config.Window)
	if a.config.Command != nil {
		s.haveExited, s.identifyErr = a.config.FindServer(a.port())
	}
	if s.identifyErr != nil {
		a.config.Log.Warn("cannot tell when the application exits, so its keys will then have to expire", "reason", s.identifyErr)
	}
	if a.isExposed() {
		a.config.Log.Warn("the application listens outside loopback, " +
			"so callers can bypass the proxy and forge its headers; bind it to 127.0.0.1")
	}
	a.server.Store(s)
	a.SetMissing(StartError{})

	// reuseLoop tests whether connections to the server are safe to reuse.
	if a.protocol() == speaksHTTP {
		a.config.Go(func() { s.upstream.reuseLoop(s.alive, a.httpCheck()) })
	}
	return s
}

// dial connects to the application, and verifies that it is still the same server. It ends the server if the port is
// unexpectedly closed, or if another socket now listens on it.
func (s *Server) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := s.app.dial(ctx, network, address)
	// A closed port is expected during a shutdown, when the application may be saving before it exits.
	if errors.Is(err, syscall.ECONNREFUSED) && !s.app.config.AwaitsExit() {
		s.end(err)
	}
	if err != nil {
		return nil, err
	}

	changed := s.listener.observe(conn)
	if changed {
		s.end(errors.New("the application has restarted"))
	}
	if cause := context.Cause(s.alive); cause != nil {
		return nil, errors.Join(cause, conn.Close())
	}
	return conn, nil
}

// confirmExit reports whether no server has outlived the command, so that the keys can be released instead of left to
// expire. A closed port alone is no proof, because the server may still be saving its state.
func (a *Run) confirmExit() bool {
	s := a.server.Load()
	if s != nil && s.haveExited == nil {
		return false
	}
	confirmed := (s == nil || s.haveExited()) && a.refusesConnections()
	if !confirmed {
		a.config.Log.Warn("the command has exited, but its server has not; its keys must expire")
	}
	return confirmed
}

// refusesConnections reports whether nothing listens on the application's port.
func (a *Run) refusesConnections() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := a.dial(ctx, "tcp", a.address)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
