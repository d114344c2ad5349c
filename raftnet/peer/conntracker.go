package peer

import (
	"errors"
	"net"
	"sync"

	"github.com/leasenode/leasenode/internal/wakeup"
)

// connTracker tracks the raft connections from each peer to this node. When the process of a peer
// ends, they all close at once, long before a timeout. Safe for concurrent use.
type connTracker struct {
	// lost gets a signal, never more than one pending, when a peer's last connection has closed.
	lost chan struct{}

	mu   sync.Mutex
	open map[string]map[*trackedConn]struct{} // by peer, and only of its latest start
}

func newConnTracker() *connTracker {
	return &connTracker{lost: make(chan struct{}, 1), open: map[string]map[*trackedConn]struct{}{}}
}

// track counts a connection from a peer until it closes or breaks, or until newStart is called
// for a later start of the peer.
func (p *connTracker) track(id string, h Handshake, conn net.Conn) net.Conn {
	c := &trackedConn{Conn: conn, peer: id, start: LastStart{StartCount: h.StartCount, ProcessNonce: h.ProcessNonce}, tracker: p}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open[id] == nil {
		p.open[id] = map[*trackedConn]struct{}{}
	}
	p.open[id][c] = struct{}{}
	return c
}

// newStart is called with a peer's latest start. Connections of earlier ones no longer count: the
// process that made them has ended, even if they are still open on this side.
func (p *connTracker) newStart(id string, start LastStart) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.open[id] {
		if c.start.StartCount != start.StartCount || c.start.ProcessNonce != start.ProcessNonce {
			p.untrackLocked(c)
		}
	}
}

func (p *connTracker) untrack(c *trackedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.untrackLocked(c)
}

func (p *connTracker) untrackLocked(c *trackedConn) {
	if _, counted := p.open[c.peer][c]; !counted {
		return
	}
	delete(p.open[c.peer], c)
	if len(p.open[c.peer]) == 0 {
		wakeup.Signal(p.lost)
	}
}

func (p *connTracker) connected(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open[id]) > 0
}

// trackedConn removes itself from its tracker when it closes or breaks.
type trackedConn struct {
	net.Conn
	peer    string
	start   LastStart
	tracker *connTracker
}

func (c *trackedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if timeout, ok := errors.AsType[net.Error](err); err != nil && (!ok || !timeout.Timeout()) {
		c.tracker.untrack(c)
	}
	return n, err
}

func (c *trackedConn) Close() error {
	c.tracker.untrack(c)
	return c.Conn.Close()
}
