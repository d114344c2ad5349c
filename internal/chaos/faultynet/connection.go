package faultynet

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Each direction of a connection buffers up to chunksHeld reads of chunkBytes. Beyond that, TCP
	// applies backpressure.
	chunkBytes = 16 << 10
	chunksHeld = 32

	// With a limited bandwidth, data is written in piecesPerSecond pieces of at least minPieceBytes.
	piecesPerSecond = 20
	minPieceBytes   = 64
)

// connection is one TCP connection through a proxy. In each direction, a readLoop queues chunks of
// data, and a writeLoop delivers them when the link's faults allow it.
//
//	client --> readLoop  --> upstream queue   --> writeLoop --> target
//	client <-- writeLoop <-- downstream queue <-- readLoop  <-- target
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

// chunk is the data of one read. An empty chunk means EOF.
type chunk struct {
	bytes []byte
	due   time.Time // when the link's delay has passed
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
	var wg sync.WaitGroup
	defer wg.Wait()
	upstream := make(chan chunk, chunksHeld)
	wg.Go(func() {
		defer close(cn.clientDone)
		cn.readLoop(cn.client, cn.proxy.cfg.Upstream, upstream)
	})
	connected := cn.connect()
	if !connected {
		cn.reset()
		return
	}

	downstream := make(chan chunk, chunksHeld)
	wg.Go(func() { cn.readLoop(cn.target, cn.proxy.cfg.Downstream, downstream) })
	var written sync.WaitGroup
	written.Add(2) // the two writeLoops
	wg.Go(func() {
		written.Wait()
		cn.closeGracefully()
	})
	wg.Go(func() {
		defer written.Done()
		cn.writeLoop(upstream, cn.target, linkPair{cn.proxy.cfg.Upstream, cn.proxy.cfg.Downstream})
	})
	wg.Go(func() {
		defer written.Done()
		cn.writeLoop(downstream, cn.client, linkPair{cn.proxy.cfg.Downstream, cn.proxy.cfg.Upstream})
	})
	<-cn.done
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

// readLoop queues the data from conn, each chunk with the time at which it is due. A chunk with a shorter
// random delay than its predecessor waits behind it in the queue, so data is never reordered.
func (cn *connection) readLoop(conn *net.TCPConn, link *Link, out chan<- chunk) {
	buffer := make([]byte, chunkBytes)
	for {
		n, err := conn.Read(buffer)
		state, _ := link.current()
		due := time.Now().Add(delay(state))
		if n > 0 {
			queued := cn.put(out, chunk{slices.Clone(buffer[:n]), due})
			if !queued {
				return
			}
		}
		switch {
		case err == nil:
			continue
		case err == io.EOF:
			cn.put(out, chunk{due: due})
		default:
			cn.resetWhenReachable(link)
		}
		return
	}
}

// put queues c. It returns false if the connection ends first.
func (cn *connection) put(out chan<- chunk, c chunk) bool {
	select {
	case out <- c:
		return true
	case <-cn.done:
		return false
	}
}

// linkPair is a link and its reverse direction.
type linkPair struct{ link, opposite *Link }

// writeLoop delivers queued chunks to conn as the link allows.
func (cn *connection) writeLoop(in <-chan chunk, conn *net.TCPConn, links linkPair) {
	for {
		var c chunk
		select {
		case c = <-in:
		case <-cn.done:
			return
		}
		if !cn.await(links.link, c) {
			return
		}
		if cn.silent.Load() {
			continue
		}
		if len(c.bytes) == 0 {
			_ = conn.CloseWrite()
			return
		}
		written := cn.write(c.bytes, conn, links.link)
		if !written {
			// The receiver has failed. The sender learns of that over the link in the other direction.
			cn.resetWhenReachable(links.opposite)
			return
		}
	}
}

// write sends bytes to conn. With a limited bandwidth, it sends small pieces, and waits before each until the
// link has had time to carry it. It returns false if a write fails or the connection ends.
func (cn *connection) write(bytes []byte, conn *net.TCPConn, link *Link) bool {
	for len(bytes) > 0 {
		state, _ := link.current()
		n := len(bytes)
		if state.BytesPerSecond > 0 {
			n = min(n, max(minPieceBytes, state.BytesPerSecond/piecesPerSecond))
		}
		due := link.reserve(n) // zero if the bandwidth is unlimited
		if !due.IsZero() && !cn.await(link, chunk{due: due}) {
			return false
		}
		if cn.silent.Load() {
			return true
		}
		if _, err := conn.Write(bytes[:n]); err != nil {
			return false
		}
		bytes = bytes[n:]
	}
	return true
}

// await waits until c is due and the link does not block it. A healed link delivers delayed data
// immediately.
//
// It returns false if the connection ends first.
func (cn *connection) await(link *Link, c chunk) bool {
	for {
		state, changed := link.current()
		wait := time.Until(c.due)
		if !state.Slow() {
			wait = 0
		}
		blocked := state.Blocks(len(c.bytes))
		if wait <= 0 && !blocked {
			return true
		}

		// Prefer the configured Sleep, which is more precise than a timer.
		if p := cn.proxy; p.cfg.Sleep != nil && !blocked && p.ctx.Err() == nil {
			p.cfg.Sleep(p.ctx, wait)
			continue
		}
		var due <-chan time.Time // stays nil while the link blocks c, so that only a change ends the wait
		if !blocked {
			due = time.After(wait)
		}
		select {
		case <-cn.done:
			return false
		case <-changed:
		case <-due:
		}
	}
}

// resetWhenReachable resets the connection after one end has failed, as soon as link can deliver the reset.
func (cn *connection) resetWhenReachable(link *Link) {
	for {
		state, changed := link.current()
		if !state.Cut && !cn.silent.Load() {
			cn.reset()
			return
		}
		select {
		case <-cn.done:
			return
		case <-changed:
		}
	}
}
