package proxy

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// serverWatch proves that the application has exited, so that its keys can be released instead of left to expire.
//
// The server is the processes that listen on the application's port. It can differ from the command:
// the command "docker run" may exit while its server keeps running. A closed port is no proof either,
// because the server may still be saving its state.
type serverWatch struct {
	*Config
	dial      dialFunc
	processes atomic.Pointer[serverProcesses] // nil unless identify has found them
	// exited is set when both the command and the server are known to have exited. Without a command, it never is.
	exited atomic.Bool
}

// serverProcesses stands for the processes that identify has found.
type serverProcesses struct{ haveExited func() bool }

// identify finds the server among the command's processes. Call it after each start of the application, before that
// gets its first key.
func (w *serverWatch) identify() error {
	if w.Command == nil {
		return nil
	}
	_, port, _ := net.SplitHostPort(w.Upstream)
	haveExited, err := w.system.findServer(port)
	if err != nil {
		w.processes.Store(nil)
		return err
	}
	w.processes.Store(&serverProcesses{haveExited})
	return nil
}

// confirmExit sets w.exited if the server has provably exited. Call it once, when the command has exited.
func (w *serverWatch) confirmExit() {
	processes := w.processes.Load()
	if processes == nil {
		return
	}
	if processes.haveExited() && w.refusesConnections() {
		w.exited.Store(true)
	} else {
		w.Log.Warn("the command has exited, but its server has not; its keys must expire")
	}
}

// refusesConnections reports whether nothing listens on the upstream's port.
func (w *serverWatch) refusesConnections() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := w.dial(ctx, "tcp", w.Upstream)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
