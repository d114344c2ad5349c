package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// host identifies a machine on the simulated network. The nodes are 0, 1, 2 and so on. All clients other than
// holders share -1. Each holder has its own host, so that it can be partitioned alone: -2, -3 and so on.
type host int

const plainClientHost host = -1

func (h host) isNode() bool { return h >= 0 }

// clientHost enumerates the hosts that are not nodes: first plainClientHost, and then those of the holders.
func clientHost(i int) host { return plainClientHost - host(i) }

// holderHost returns the host of holder i.
func holderHost(i int) host { return clientHost(i + 1) }

// holderOf is the inverse of holderHost.
func holderOf(h host) int { return int(plainClientHost-h) - 1 }

// route is a directed path between two hosts, regardless of which one dialed.
type route struct{ from, to host }

func (r route) back() route { return route{r.to, r.from} }

// network carries connections in memory. It blocks only on channels, conditions and timers, as
// testing/synctest requires. It is safe for concurrent use.
//
// As with TCP, data on a partitioned route is delayed, not lost, and arrives in order once the
// route heals. A partition alone does not close connections.
type network struct {
	mu        sync.Mutex
	random    *rand.Rand
	routes    map[route]*routeState
	changed   chan struct{} // closed, and replaced, whenever a route or a host changes
	listeners map[string]*listener
	conns     map[*wire]struct{} // the open connections; see conn.go
	made      int                // the number of connections so far, which a test reads
}

// routeState is the state of a route.
type routeState struct {
	state  faults.LinkState                 // guarded by the network's mutex
	shared atomic.Pointer[faults.LinkState] // a copy of state, which connections read without that mutex
	// refuses makes dials fail with ECONNREFUSED.
	refuses    bool        // guarded by the network's mutex
	resetTimer *time.Timer // for the next reset, if state.ResetEvery is set
}

// A healthy network takes from minLatency to maxLatency for each message.
const (
	minLatency = 100 * time.Microsecond
	maxLatency = 500 * time.Microsecond
)

func newNetwork(seed uint64) *network {
	const networkStream = 0x6e6574 // separates these random numbers from the others of the seed
	return &network{
		random:    rand.New(rand.NewPCG(seed, networkStream)),
		routes:    map[route]*routeState{},
		changed:   make(chan struct{}),
		listeners: map[string]*listener{},
		conns:     map[*wire]struct{}{},
	}
}

// set replaces the faults of a route. HalfOpen makes the route's connections drop their data silently, and
// they go on doing so after the route has healed.
func (n *network) set(r route, state faults.LinkState) {
	n.mu.Lock()
	defer n.mu.Unlock()
	rs := n.routeStateLocked(r)
	if rs.resetTimer != nil {
		rs.resetTimer.Stop()
		rs.resetTimer = nil
	}
	rs.state = state
	rs.shared.Store(&state)
	if state.ResetEvery > 0 {
		n.resetPeriodicallyLocked(r, state.ResetEvery)
	}
	if state.HalfOpen {
		for w := range n.conns {
			w.silenceLocked(r)
		}
	}
	n.notifyChangeLocked()
}

// routeStateLocked returns the state of r, and creates a healthy one at the first use.
func (n *network) routeStateLocked(r route) *routeState {
	if n.routes[r] == nil {
		n.routes[r] = &routeState{}
		n.routes[r].shared.Store(&faults.LinkState{})
	}
	return n.routes[r]
}

// notifyChangeLocked wakes goroutines that wait for a route to heal.
func (n *network) notifyChangeLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
	for w := range n.conns {
		for _, p := range w.pipes {
			p.wake()
		}
	}
}

// resetPeriodicallyLocked periodically resets the connections on r, until its state changes.
func (n *network) resetPeriodicallyLocked(r route, every time.Duration) {
	rs := n.routeStateLocked(r)
	rs.resetTimer = time.AfterFunc(every, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if rs.state.ResetEvery != every { // the fault changed while this call waited for the mutex
			return
		}
		for w := range n.conns {
			if w.along(r) {
				w.resetLocked(syscall.ECONNRESET)
			}
		}
		n.resetPeriodicallyLocked(r, every)
	})
}

// reject resets the connections between a and b and rejects new ones, like a firewall.
func (n *network) reject(a, b host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := route{a, b}
	n.routeStateLocked(r).refuses = true
	n.routeStateLocked(r.back()).refuses = true
	for w := range n.conns {
		if w.along(r) {
			w.resetLocked(syscall.ECONNRESET)
		}
	}
}

// stopRejecting undoes reject.
func (n *network) stopRejecting(a, b host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := route{a, b}
	n.routeStateLocked(r).refuses = false
	n.routeStateLocked(r.back()).refuses = false
}

// down closes a host's listeners and resets its connections.
func (n *network) down(h host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for addr, ln := range n.listeners {
		if ln.host == h {
			delete(n.listeners, addr)
			ln.endLocked()
		}
	}
	for w := range n.conns {
		if w.ends.from == h || w.ends.to == h {
			w.dieLocked(h)
		}
	}
	n.notifyChangeLocked()
}

// close stops all timers and resets all connections.
func (n *network) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, rs := range n.routes {
		rs.state = faults.LinkState{}
		if rs.resetTimer != nil {
			rs.resetTimer.Stop()
		}
	}
	for w := range n.conns {
		w.resetLocked(net.ErrClosed)
	}
}

// listen opens addr on h.
func (n *network) listen(h host, addr string) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[addr] != nil {
		return nil, &net.OpError{Op: "listen", Net: "sim", Addr: address(addr), Err: syscall.EADDRINUSE}
	}
	ln := &listener{network: n, host: h, addr: addr, arrived: make(chan struct{}, 1), ended: make(chan struct{})}
	n.listeners[addr] = ln
	return ln, nil
}

// dial connects a host to addr on target. It blocks during a partition, and fails if there is no
// listener.
func (n *network) dial(ctx context.Context, from, target host, addr string) (net.Conn, error) {
	r := route{from, target}
	failed := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "sim", Addr: address(addr), Err: err}
	}
	for {
		n.mu.Lock()
		changed := n.changed
		there := n.routeStateLocked(r)
		back := n.routeStateLocked(r.back())
		cut := there.state.Cut || back.state.Cut
		roundTrip := n.drawLatencyLocked(there) + n.drawLatencyLocked(back)
		n.mu.Unlock()
		if cut {
			select {
			case <-ctx.Done():
				return failed(ctx.Err())
			case <-changed:
				continue
			}
		}
		if !wakeup.Sleep(ctx, roundTrip) {
			return failed(ctx.Err())
		}
		conn, err := n.connect(r, addr)
		if err != nil {
			return failed(err)
		}
		return conn, nil
	}
}

// connect completes a dial. It queues one end of a new connection at the listener, and returns the other.
func (n *network) connect(r route, addr string) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	ln := n.listeners[addr]
	if ln == nil || n.routeStateLocked(r).refuses {
		return nil, syscall.ECONNREFUSED
	}
	w := newWire(n, r, addr)
	n.conns[w] = struct{}{}
	n.made++
	if n.routeStateLocked(r).state.HalfOpen || n.routeStateLocked(r.back()).state.HalfOpen {
		w.silenceLocked(r)
		w.silenceLocked(r.back())
		return w.dialer(), nil // accepted, but never delivered to the listener
	}
	ln.queueLocked(w.accepted())
	return w.dialer(), nil
}

// drawLatency draws a message's latency.
func (n *network) drawLatency(rs *routeState) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.drawLatencyLocked(rs)
}

func (n *network) drawLatencyLocked(rs *routeState) time.Duration {
	latency := minLatency + time.Duration(n.random.Int64N(int64(maxLatency-minLatency))) + rs.state.Delay
	if rs.state.Jitter > 0 {
		latency += time.Duration(n.random.Int64N(int64(rs.state.Jitter)))
	}
	return latency
}
