package faultynet

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
)

// connection is one TCP connection through a proxy. It has two [direction] values: upstream from the client to the
// target, and downstream back. Each follows the faults of its [Link]. A link that is "cut" holds back all data until it
// heals.
type connection struct {
	proxy    *Proxy
	client   *net.TCPConn
	done     chan struct{} // closed on teardown
	teardown sync.Once     // either a reset or a graceful close, whichever comes first
	// clientDone is closed when the client has finished sending.
	clientDone chan struct{}
	// silent is set by the proxy when a link becomes half-open. All data is then dropped, without an error,
	// until the proxy resets the connection.
	silent atomic.Bool

	mu     sync.Mutex
	target *net.TCPConn // nil until connected
}

func newConnection(p *Proxy, client *net.TCPConn) *connection {
	return &connection{proxy: p, client: client, done: make(chan struct{}), clientDone: make(chan struct{})}
}

// reset aborts the connection with a TCP reset to both ends.
func (cn *connection) reset() {
	cn.teardown.Do(func() {
		close(cn.done)
		abort(cn.client)
		cn.mu.Lock()
		defer cn.mu.Unlock()
		if cn.target != nil {
			abort(cn.target)
		}
	})
}

// closeGracefully closes both ends, unless the connection was already reset.
func (cn *connection) closeGracefully() {
	cn.teardown.Do(func() {
		close(cn.done)
		_ = cn.client.Close()
		_ = cn.target.Close()
	})
}

// abort closes conn with a TCP reset, which is the effect of a linger time of 0.
func abort(conn *net.TCPConn) {
	_ = conn.SetLinger(0)
	_ = conn.Close()
}

// run forwards data until both directions close or the connection is reset. It reads from the
// client before it connects, to detect a client that gives up.
func (cn *connection) run() {
	cfg := &cn.proxy.cfg
	upstream := direction{conn: cn, link: cfg.Upstream, reverse: cfg.Downstream, queue: make(chan chunk, chunksHeld)}
	downstream := direction{conn: cn, link: cfg.Downstream, reverse: cfg.Upstream, queue: make(chan chunk, chunksHeld)}

	var readers sync.WaitGroup
	defer readers.Wait()
	readers.Go(func() {
		defer close(cn.clientDone)
		upstream.readLoop(cn.client)
	})
	connected := cn.connect()
	if !connected {
		cn.reset()
		return
	}
	readers.Go(func() { downstream.readLoop(cn.target) })

	var writers sync.WaitGroup
	writers.Go(func() { upstream.writeLoop(cn.target) })
	writers.Go(func() { downstream.writeLoop(cn.client) })
	writers.Wait()
	cn.closeGracefully()
}

// connect waits for the links to heal, and dials the target. It returns false if the dial fails or
// the client disconnects first.
func (cn *connection) connect() bool {
	for {
		if !cn.awaitPassage() {
			return false
		}
		target, err := cn.proxy.dialTarget()
		if err == nil {
			return cn.setTarget(target)
		}
		// Retry only after a timeout, because the target may be paused.
		var netErr net.Error
		if !errors.As(err, &netErr) || !netErr.Timeout() {
			return false
		}
	}
}

// awaitPassage waits until data can pass in both directions. It returns false if the connection ends or the
// client stops sending first.
func (cn *connection) awaitPassage() bool {
	for {
		upstream, upstreamChanged := cn.proxy.cfg.Upstream.current()
		downstream, downstreamChanged := cn.proxy.cfg.Downstream.current()
		if !upstream.Cut && !downstream.Cut && !cn.silent.Load() {
			return true
		}
		select {
		case <-cn.done:
			return false
		case <-cn.clientDone:
			return false
		case <-upstreamChanged:
		case <-downstreamChanged:
		}
	}
}

// setTarget adopts the connection to the target. After a reset, it aborts target and returns false.
func (cn *connection) setTarget(target *net.TCPConn) bool {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	select {
	case <-cn.done:
		abort(target)
		return false
	default:
		cn.target = target
		return true
	}
}

// resetWhenReachable is called when one end has failed, with the link toward the other end. On a real network, the
// reset could not cross a cut or half-open link, so this waits for link to heal, and then resets the connection.
func (cn *connection) resetWhenReachable(link *Link) {
	for {
		state, changed := link.current()
		if !state.Cut && !cn.silent.Load() {
			cn.reset()
			return
		}
		open := cn.awaitChange(changed)
		if !open {
			return
		}
	}
}

// awaitChange waits for a link to change. It returns false if the connection ends first.
func (cn *connection) awaitChange(changed <-chan struct{}) bool {
	select {
	case <-cn.done:
		return false
	case <-changed:
		return true
	}
}
