package proxy

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

const (
	// chunkBytes is how much is read at once, chunksHeld how many such wait in one
	// direction of one connection: what comes after that stays in the kernel's buffers,
	// and then with the sender.
	chunkBytes = 16 << 10
	chunksHeld = 32
)

// connection is one TCP connection through a proxy.
type connection struct {
	proxy  *Proxy
	client *net.TCPConn
	done   chan struct{} // closed when the connection is to end
	ended  sync.Once
	// gone is closed when the client has said all it will.
	gone chan struct{}
	// silent has the connection swallow everything, until it is reset.
	silent atomic.Bool

	mu     sync.Mutex
	target *net.TCPConn // nil until connected
}

// chunk is what was read at once; without bytes it is the end of what there is.
type chunk struct {
	bytes []byte
	due   time.Time
}

func newConnection(p *Proxy, client *net.TCPConn) *connection {
	return &connection{proxy: p, client: client, done: make(chan struct{}), gone: make(chan struct{})}
}

// reset ends the connection, and has both ends hear of it by a reset.
func (cn *connection) reset() {
	cn.ended.Do(func() {
		close(cn.done)
		abort(cn.client)
		cn.mu.Lock()
		defer cn.mu.Unlock()
		if cn.target != nil {
			abort(cn.target)
		}
	})
}

func abort(conn *net.TCPConn) {
	_ = conn.SetLinger(0)
	_ = conn.Close()
}

// run carries bytes until both directions have ended, or the connection is reset. A client
// is read before it is connected, so that one that goes away meanwhile is forgotten.
func (cn *connection) run() {
	var joined sync.WaitGroup
	defer joined.Wait()
	forth := make(chan chunk, chunksHeld)
	joined.Go(func() {
		defer close(cn.gone)
		cn.readLoop(cn.client, cn.proxy.cfg.Forth, forth)
	})
	if !cn.connect() {
		cn.reset()
		return
	}
	back := make(chan chunk, chunksHeld)
	joined.Go(func() { cn.readLoop(cn.target, cn.proxy.cfg.Back, back) })
	var written sync.WaitGroup
	written.Add(2)
	joined.Go(func() {
		written.Wait()
		// Both have said all there was: closing is in order. Else this is a reset.
		cn.ended.Do(func() {
			close(cn.done)
			_ = cn.client.Close()
			_ = cn.target.Close()
		})
	})
	joined.Go(func() {
		defer written.Done()
		cn.writeLoop(forth, cn.target, pair{cn.proxy.cfg.Forth, cn.proxy.cfg.Back})
	})
	joined.Go(func() {
		defer written.Done()
		cn.writeLoop(back, cn.client, pair{cn.proxy.cfg.Back, cn.proxy.cfg.Forth})
	})
	<-cn.done
}

// connect waits until connections get through, and connects to the target. It gives up
// when the target refuses, and when the client is gone before it could be connected.
func (cn *connection) connect() bool {
	for {
		if !cn.awaitPassage() {
			return false
		}
		target, err := cn.proxy.dialTarget()
		var timeout net.Error
		switch {
		case err == nil:
			return cn.setTarget(target)
		case !errors.As(err, &timeout) || !timeout.Timeout(): // as one that stands still does not
			return false
		}
	}
}

func (cn *connection) awaitPassage() bool {
	for {
		forth, forthChanged := cn.proxy.cfg.Forth.current()
		back, backChanged := cn.proxy.cfg.Back.current()
		if !forth.Cut && !back.Cut && !cn.silent.Load() {
			return true
		}
		select {
		case <-cn.done:
			return false
		case <-cn.gone:
			return false
		case <-forthChanged:
		case <-backChanged:
		}
	}
}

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

// readLoop reads from conn until that ends, and gives each piece its time to arrive: one
// that is due sooner than the one before comes right after that, since they queue.
func (cn *connection) readLoop(conn *net.TCPConn, link *Link, out chan<- chunk) {
	for {
		buffer := make([]byte, chunkBytes)
		n, err := conn.Read(buffer)
		state, _ := link.current()
		due := time.Now().Add(delay(state))
		if n > 0 && !cn.put(out, chunk{buffer[:n], due}) {
			return
		}
		switch {
		case err == nil:
			continue
		case err == io.EOF:
			cn.put(out, chunk{due: due})
		default:
			cn.fail(link)
		}
		return
	}
}

func (cn *connection) put(out chan<- chunk, c chunk) bool {
	select {
	case out <- c:
		return true
	case <-cn.done:
		return false
	}
}

// pair are the link that something is sent over, and the one in the other direction.
type pair struct{ link, opposite *Link }

// writeLoop writes what has arrived to conn, as the link lets it through.
func (cn *connection) writeLoop(in <-chan chunk, conn *net.TCPConn, lines pair) {
	for {
		var c chunk
		select {
		case c = <-in:
		case <-cn.done:
			return
		}
		if !cn.await(lines.link, c) {
			return
		}
		if cn.silent.Load() {
			continue
		}
		if len(c.bytes) == 0 {
			_ = conn.CloseWrite()
			return
		}
		if !cn.write(c.bytes, conn, lines.link) {
			cn.fail(lines.opposite)
			return
		}
	}
}

// write writes in pieces that take about a twentieth of a second of the bandwidth each.
func (cn *connection) write(bytes []byte, conn *net.TCPConn, link *Link) bool {
	for len(bytes) > 0 {
		state, _ := link.current()
		n := len(bytes)
		if state.BytesPerSecond > 0 {
			n = min(n, max(64, state.BytesPerSecond/20))
		}
		if due := link.reserve(n); !due.IsZero() && !cn.await(link, chunk{due: due}) {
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

// await waits until c has arrived and the link is not cut. A link that is not slow any
// more lets through at once what it held.
func (cn *connection) await(link *Link, c chunk) bool {
	for {
		state, changed := link.current()
		wait := time.Until(c.due)
		if !slow(state) {
			wait = 0
		}
		if wait <= 0 && !state.Cut {
			return true
		}
		var due <-chan time.Time
		if !state.Cut {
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

func slow(state faults.LinkState) bool {
	return state.Delay > 0 || state.Jitter > 0 || state.BytesPerSecond > 0
}

// fail resets the connection because one end is gone, as soon as the other can hear of it
// over link.
func (cn *connection) fail(link *Link) {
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
