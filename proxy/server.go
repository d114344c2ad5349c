package proxy

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// errForeignServer means that the processes that listen on the application's port are certainly not the command's.
var errForeignServer = errors.New("a process outside the command listens on the upstream's port")

// appServer is the processes that listen on the application's port, from a passed health check until they exit, restart
// or hang. It can differ from the command: "docker run" may exit while its server keeps running.
type appServer struct {
	app *application

	// alive ends when the server may have lost its state, or has hung.
	alive context.Context
	end   context.CancelCauseFunc // cancels alive

	upstream *upstream      // connects only to this server
	listener pinnedListener // recognizes a restart by the new listening socket

	haveExited  func() bool // reports whether its processes are all gone; nil unless they are among the command's
	identifyErr error       // why they are not
}

// beginServer returns the server that has just passed a health check.
func (a *application) beginServer() *appServer {
	s := &appServer{app: a}
	s.alive, s.end = context.WithCancelCause(a.servers)
	s.upstream = newUpstream(s.dial, streamWindow(a.system.memory))
	if a.Command != nil {
		s.haveExited, s.identifyErr = a.system.findServer(a.port())
	}
	if s.identifyErr != nil {
		a.Log.Warn("cannot tell when the application exits, so its keys will then have to expire", "reason", s.identifyErr)
		a.state.update((*core.Lifecycle).LoseSupervision)
	}
	if a.isExposed() {
		a.Log.Warn("the application listens outside loopback, " +
			"so callers can bypass the proxy and forge its headers; bind it to 127.0.0.1")
	}
	a.server.Store(s)
	a.setMissing(startError{})

	// reuseLoop tests whether connections to the server are safe to reuse.
	if a.protocol() == speaksHTTP {
		a.tasks.Go(func() { s.upstream.reuseLoop(s.alive, a.httpCheck()) })
	}
	return s
}

// dial connects to the application, and verifies that it is still the same server. It ends the server if the port is
// unexpectedly closed, or if another socket now listens on it.
func (s *appServer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := s.app.dial(ctx, network, address)
	// A closed port is expected during a shutdown, when the application may be saving before it exits.
	if errors.Is(err, syscall.ECONNREFUSED) && !s.app.state.load().AwaitsExit() {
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

// confirmExit sets a.exited if no server has outlived the command, so that the keys can be released instead of left to
// expire. A closed port alone is no proof, because the server may still be saving its state.
func (a *application) confirmExit() {
	s := a.server.Load()
	if s != nil && s.haveExited == nil {
		return
	}
	if (s == nil || s.haveExited()) && a.refusesConnections() {
		a.exited.Store(true)
	} else {
		a.Log.Warn("the command has exited, but its server has not; its keys must expire")
	}
}

// refusesConnections reports whether nothing listens on the application's port.
func (a *application) refusesConnections() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := a.dial(ctx, "tcp", a.address)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
