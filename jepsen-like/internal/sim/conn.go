package sim

import (
	"io"
	"net"
	"syscall"
	"time"
)

// This file implements a connection of the simulated network. A wire is the whole connection, and a connEnd
// is the [net.Conn] that one side holds. The data travels through two pipes (pipe.go), which apply the delays
// and faults.

// wire is one connection: a pipe for each direction.
type wire struct {
	network *network
	ends    route    // from dialer to listener
	addr    string   // that was dialed
	pipes   [2]*pipe // from dialer to listener, and back
	closed  int      // ends that were closed
}

func newWire(n *network, r route, addr string) *wire {
	return &wire{network: n, ends: r, addr: addr, pipes: [2]*pipe{newPipe(n, r), newPipe(n, r.back())}}
}

// source returns the dialer's address, with an arbitrary port. If the dialer is a node, the address has its
// real host name, because a peer that cannot reach the node's configured address dials that host instead.
func (w *wire) source() address {
	if w.ends.from.isNode() {
		return address(nodeName(int(w.ends.from)) + ":1")
	}
	return "client:1"
}

// dialer returns the end for the side that dialed.
func (w *wire) dialer() *connEnd {
	return &connEnd{wire: w, out: w.pipes[0], in: w.pipes[1], local: w.source(), remote: address(w.addr)}
}

// accepted returns the end for the listening side.
func (w *wire) accepted() *connEnd {
	return &connEnd{wire: w, out: w.pipes[1], in: w.pipes[0], local: address(w.addr), remote: w.source()}
}

// along reports whether the connection uses the route, in either direction.
func (w *wire) along(r route) bool { return w.ends == r || w.ends == r.back() }

// The methods that follow are called with the network's mutex held.

// resetLocked aborts both ends immediately.
func (w *wire) resetLocked(err error) {
	delete(w.network.conns, w)
	for _, p := range w.pipes {
		p.abort(err)
	}
}

// closedLocked records that one end was closed. The network forgets the connection when both are.
func (w *wire) closedLocked() {
	w.closed++
	if w.closed == 2 {
		delete(w.network.conns, w)
	}
}

// dieLocked handles a crash of host h. The other end sees a reset when the network delivers it.
func (w *wire) dieLocked(h host) {
	for _, p := range w.pipes {
		if p.route.from == h {
			p.endStream(syscall.ECONNRESET)
			p.failWrites(net.ErrClosed)
		}
		if p.route.to == h {
			p.closeRead()
		}
	}
}

// silenceLocked permanently drops all data on route r.
func (w *wire) silenceLocked(r route) {
	for _, p := range w.pipes {
		if p.route == r {
			p.silence()
		}
	}
}

// connEnd is one side's view of a connection.
type connEnd struct {
	wire    *wire
	out, in *pipe
	local   net.Addr
	remote  net.Addr
	closed  bool // guarded by the network's mutex
}

var _ net.Conn = (*connEnd)(nil)

func (e *connEnd) Read(b []byte) (int, error) {
	n, err := e.in.get(b)
	return n, e.wrapError("read", err)
}

func (e *connEnd) Write(b []byte) (int, error) {
	n, err := e.out.put(b)
	return n, e.wrapError("write", err)
}

// wrapError wraps all errors but the end of the stream, as the net package does.
func (e *connEnd) wrapError(op string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return &net.OpError{Op: op, Net: "sim", Source: e.local, Addr: e.remote, Err: err}
}

// Close still delivers pending writes.
func (e *connEnd) Close() error {
	e.out.endStream(io.EOF)
	e.out.failWrites(net.ErrClosed)
	e.in.closeRead()
	n := e.wire.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if !e.closed { // closed twice, it would count as both ends
		e.closed = true
		e.wire.closedLocked()
	}
	return nil
}

func (e *connEnd) LocalAddr() net.Addr  { return e.local }
func (e *connEnd) RemoteAddr() net.Addr { return e.remote }

func (e *connEnd) SetDeadline(t time.Time) error {
	_ = e.SetReadDeadline(t)
	return e.SetWriteDeadline(t)
}

// SetReadDeadline also wakes a blocked Read, so that it sees the new deadline.
func (e *connEnd) SetReadDeadline(t time.Time) error {
	e.in.mu.Lock()
	defer e.in.mu.Unlock()
	e.in.readDeadline.set(t, e.in.wake)
	e.in.cond.Broadcast()
	return nil
}

func (e *connEnd) SetWriteDeadline(t time.Time) error {
	e.out.mu.Lock()
	defer e.out.mu.Unlock()
	e.out.writeDeadline.set(t, e.out.wake)
	e.out.cond.Broadcast()
	return nil
}
