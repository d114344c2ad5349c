package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// host identifies a machine. Nodes count from 0, plain clients share outside, and holders count
// down from there.
type host int

const outside host = -1

// clientHost returns outside for 0, and the machine of holder i for i + 1.
func clientHost(i int) host { return outside - host(i) }

func holderOf(h host) int { return int(outside-h) - 1 }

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
	conns     map[*wire]struct{}
	made      int // connections, so far
}

// routeState is the state of a route.
type routeState struct {
	state  faults.LinkState                 // guarded by the network's mutex
	shared atomic.Pointer[faults.LinkState] // a copy of state, for pipes
	// refuses makes dials fail with ECONNREFUSED.
	refuses bool // guarded by the network's mutex
	reset   *time.Timer
}

// A healthy network takes from minLatency to maxLatency for each message.
const (
	minLatency = 100 * time.Microsecond
	maxLatency = 500 * time.Microsecond
)

func newNetwork(seed uint64) *network {
	return &network{
		random:    rand.New(rand.NewPCG(seed, 0x6e6574)),
		routes:    map[route]*routeState{},
		changed:   make(chan struct{}),
		listeners: map[string]*listener{},
		conns:     map[*wire]struct{}{},
	}
}

// set puts a route into a state.
func (n *network) set(r route, state faults.LinkState) {
	n.mu.Lock()
	defer n.mu.Unlock()
	way := n.routeStateLocked(r)
	if way.reset != nil {
		way.reset.Stop()
		way.reset = nil
	}
	way.state = state
	way.shared.Store(&state)
	if state.ResetEvery > 0 {
		n.resetAgainLocked(r, state.ResetEvery)
	}
	if state.HalfOpen {
		for w := range n.conns {
			w.silenceLocked(r)
		}
	}
	n.changedLocked()
}

func (n *network) routeStateLocked(r route) *routeState {
	if n.routes[r] == nil {
		n.routes[r] = &routeState{}
		n.routes[r].shared.Store(&faults.LinkState{})
	}
	return n.routes[r]
}

// changedLocked wakes goroutines that wait for a route to heal.
func (n *network) changedLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
	for w := range n.conns {
		for _, p := range w.pipes {
			p.wake()
		}
	}
}

// resetAgainLocked periodically resets the connections on r, until its state changes.
func (n *network) resetAgainLocked(r route, every time.Duration) {
	way := n.routeStateLocked(r)
	way.reset = time.AfterFunc(every, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if way.state.ResetEvery != every {
			return
		}
		for w := range n.conns {
			if w.along(r) {
				w.resetLocked(syscall.ECONNRESET)
			}
		}
		n.resetAgainLocked(r, every)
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

// letIn undoes reject.
func (n *network) letIn(a, b host) {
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
	n.changedLocked()
}

// close stops all timers and resets all connections.
func (n *network) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, way := range n.routes {
		way.state = faults.LinkState{}
		if way.reset != nil {
			way.reset.Stop()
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
	ln := &listener{network: n, host: h, addr: addr, come: make(chan struct{}, 1), ended: make(chan struct{})}
	n.listeners[addr] = ln
	return ln, nil
}

// dial connects h to addr on the host to. It blocks during a partition, and fails if there is no
// listener.
func (n *network) dial(ctx context.Context, h, to host, addr string) (net.Conn, error) {
	r := route{h, to}
	failed := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "sim", Addr: address(addr), Err: err}
	}
	for {
		n.mu.Lock()
		changed := n.changed
		there := n.routeStateLocked(r)
		back := n.routeStateLocked(r.back())
		cut := there.state.Cut || back.state.Cut
		trip := n.tripLocked(there) + n.tripLocked(back)
		n.mu.Unlock()
		if cut {
			select {
			case <-ctx.Done():
				return failed(ctx.Err())
			case <-changed:
				continue
			}
		}
		if err := sleep(ctx, trip); err != nil {
			return failed(err)
		}
		conn, err := n.connect(r, addr)
		if err != nil {
			return failed(err)
		}
		return conn, nil
	}
}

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

// trip draws a message's latency.
func (n *network) trip(w *routeState) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.tripLocked(w)
}

func (n *network) tripLocked(w *routeState) time.Duration {
	trip := minLatency + time.Duration(n.random.Int64N(int64(maxLatency-minLatency))) + w.state.Delay
	if w.state.Jitter > 0 {
		trip += time.Duration(n.random.Int64N(int64(w.state.Jitter)))
	}
	return trip
}

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
