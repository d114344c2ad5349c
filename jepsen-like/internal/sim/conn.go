package sim

import (
	"io"
	"net"
	"syscall"
	"time"
)

// wire is one connection: a pipe for each direction.
type wire struct {
	network *network
	ends    route  // from dialer to listener
	addr    string // that was dialed
	pipes   [2]*pipe
	closed  int // ends that were closed
}

func newWire(n *network, r route, addr string) *wire {
	return &wire{network: n, ends: r, addr: addr, pipes: [2]*pipe{newPipe(n, r), newPipe(n, r.back())}}
}

// source returns the dialer's address. For a node it names the host, because the peer dials back to
// it if the configured address is unreachable.
func (w *wire) source() address {
	if w.ends.from > outside {
		return address(nodeName(int(w.ends.from)) + ":1")
	}
	return "client:1"
}

func (w *wire) dialer() *connEnd {
	return &connEnd{wire: w, out: w.pipes[0], in: w.pipes[1], local: w.source(), remote: address(w.addr)}
}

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
		p.breakOff(err)
	}
}

// closedLocked records that one end was closed.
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
			p.finish(syscall.ECONNRESET)
			p.forbid(net.ErrClosed)
		}
		if p.route.to == h {
			p.abandon()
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
	return n, e.explain("read", err)
}

func (e *connEnd) Write(b []byte) (int, error) {
	n, err := e.out.put(b)
	return n, e.explain("write", err)
}

// explain wraps all errors but the end of the stream, as the net package does.
func (e *connEnd) explain(op string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return &net.OpError{Op: op, Net: "sim", Source: e.local, Addr: e.remote, Err: err}
}

// Close still delivers pending writes.
func (e *connEnd) Close() error {
	e.out.finish(io.EOF)
	e.out.forbid(net.ErrClosed)
	e.in.abandon()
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

func (e *connEnd) SetReadDeadline(t time.Time) error {
	e.in.mu.Lock()
	defer e.in.mu.Unlock()
	e.in.read.set(t, e.in.wake)
	e.in.cond.Broadcast()
	return nil
}

func (e *connEnd) SetWriteDeadline(t time.Time) error {
	e.out.mu.Lock()
	defer e.out.mu.Unlock()
	e.out.write.set(t, e.out.wake)
	e.out.cond.Broadcast()
	return nil
}
