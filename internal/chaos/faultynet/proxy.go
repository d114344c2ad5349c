package faultynet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Config configures a [Proxy]. All fields but Sleep are required.
type Config struct {
	// Listen is the proxy's host:port. Avoid ephemeral ports, because the listener is closed and
	// reopened.
	Listen string
	// Target is the address to forward to.
	Target string
	// Upstream is the link from the client to the target, and Downstream is the reverse.
	Upstream, Downstream *Link
	// Sleep replaces Go's timers for delays that need a resolution below a millisecond. It must return
	// when its context is done. A change of the link does not interrupt it.
	Sleep func(context.Context, time.Duration)
}

const (
	// probeInterval is how often a target that is down is probed.
	probeInterval = 20 * time.Millisecond
	// dialTimeout limits a dial to the target, which is local.
	dialTimeout = 2 * time.Second
)

// Proxy forwards connections to one address, the target, with the faults of its links. Its methods are safe
// for concurrent use.
//
// A client should see what it would see without a proxy. So while the target is down, the proxy closes its
// listener, which makes dials fail, and probes the target until it is back. But if a link is cut or half-open
// (silently dropping data), a real client would get no response, not even a refusal. The listener then stays
// open.
type Proxy struct {
	cfg  Config
	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup
	// probeNow wakes probeLoop before its next tick.
	probeNow chan struct{}
	used     atomic.Bool

	mu       sync.Mutex
	listener *net.TCPListener // nil while dials must fail
	conns    map[*connection]struct{}
	silencer *silencer // nil unless [Proxy.Silence] is in effect
	// targetUp is set while the target is believed to be listening.
	targetUp bool
	// generation increases when targetUp changes or Down is called. The result of a dial that began in an
	// earlier generation is out of date.
	generation int
}

// Open starts a proxy, which accepts connections once the target is listening. It fails if the
// listen address is in use.
func Open(cfg Config) (*Proxy, error) {
	// Only check that the address is free. updateListenerLocked opens the real listener.
	ln, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("open proxy: %w", err)
	}
	if err := ln.Close(); err != nil {
		return nil, fmt.Errorf("open proxy: %w", err)
	}
	p := &Proxy{cfg: cfg, probeNow: make(chan struct{}, 1), conns: map[*connection]struct{}{}}
	p.ctx, p.stop = context.WithCancel(context.Background())
	cfg.Upstream.join(p)
	cfg.Downstream.join(p)
	p.wg.Go(p.probeLoop)
	p.wg.Go(p.resetLoop)
	return p, nil
}

// Addr returns the listen address.
func (p *Proxy) Addr() string { return p.cfg.Listen }

// Down reports that the target has stopped listening. After it returns, dials fail, unless a link
// fault hides the failure. Existing connections close as the links allow.
func (p *Proxy) Down() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.targetUp = false
	p.generation++
	p.updateListenerLocked()
}

// Close resets all connections and waits for the proxy's goroutines. It is idempotent.
func (p *Proxy) Close() {
	p.cfg.Upstream.leave(p)
	p.cfg.Downstream.leave(p)
	p.stop()
	p.mu.Lock()
	p.closeListenerLocked()
	p.resetLocked(func(*connection) bool { return true })
	p.mu.Unlock()
	p.wg.Wait()
}

func (p *Proxy) resetLocked(which func(*connection) bool) {
	for cn := range p.conns {
		if which(cn) {
			cn.reset()
		}
	}
}

// linkFaults reports whether either link is partitioned, and whether either is half-open.
func (p *Proxy) linkFaults() (cut, silent bool) {
	upstream, _ := p.cfg.Upstream.current()
	downstream, _ := p.cfg.Downstream.current()
	return upstream.Cut || downstream.Cut, upstream.HalfOpen || downstream.HalfOpen
}

// linkChanged applies a new link state. Half-open connections are reset when the link heals.
func (p *Proxy) linkChanged() {
	_, silent := p.linkFaults()
	p.mu.Lock()
	defer p.mu.Unlock()
	if silent {
		for cn := range p.conns {
			cn.silent.Store(true)
		}
	} else {
		p.resetLocked(func(cn *connection) bool { return cn.silent.Load() })
	}
	p.updateListenerLocked()
	wakeup.Signal(p.probeNow)
}

// probeLoop probes the target until the proxy is closed.
func (p *Proxy) probeLoop() {
	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()
	for {
		p.probe()
		select {
		case <-p.ctx.Done():
			return
		case <-p.probeNow:
		case <-ticker.C:
		}
	}
}

// probe dials the target, unless it is known to be up. dialTarget records the result.
func (p *Proxy) probe() {
	p.mu.Lock()
	p.updateListenerLocked()
	targetUp := p.targetUp
	p.mu.Unlock()
	if targetUp {
		return
	}
	if conn, err := p.dialTarget(); err == nil {
		_ = conn.Close()
	}
}

// updateListenerLocked opens or closes the listener. Dials must fail while the target is down, unless a link
// fault would hide that from the client.
func (p *Proxy) updateListenerLocked() {
	cut, silent := p.linkFaults()
	if !p.targetUp && !cut && !silent {
		p.closeListenerLocked()
		return
	}
	if p.listener != nil || p.ctx.Err() != nil {
		return
	}
	ln, err := net.Listen("tcp", p.cfg.Listen)
	if err != nil {
		return // retried at the next probe
	}
	p.listener = ln.(*net.TCPListener)
	p.wg.Go(func() { p.acceptLoop(ln) })
}

func (p *Proxy) closeListenerLocked() {
	if p.listener != nil {
		stopListening(p.listener)
		_ = p.listener.Close()
		p.listener = nil
	}
}

func (p *Proxy) acceptLoop(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // possibly transient, such as EMFILE
			select {
			case <-p.ctx.Done():
			case <-time.After(probeInterval):
			}
		default:
			p.serve(conn.(*net.TCPConn))
		}
	}
}

// Used reports whether the proxy has ever accepted a connection.
func (p *Proxy) Used() bool { return p.used.Load() }

func (p *Proxy) serve(conn *net.TCPConn) {
	p.used.Store(true)
	cn := newConnection(p, conn)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		abort(conn)
		return
	}
	_, silent := p.linkFaults() // under the lock, so that linkChanged cannot miss the connection
	cn.silent.Store(silent)
	p.conns[cn] = struct{}{}
	if p.silencer != nil {
		p.silencer.admit(cn, p.conns)
	}
	p.wg.Go(func() {
		cn.run()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, cn)
	})
}

// dialTarget dials the target, and updates p.targetUp from the result.
func (p *Proxy) dialTarget() (*net.TCPConn, error) {
	reportResult := p.beginDial()
	dialer := net.Dialer{Timeout: dialTimeout}
	conn, err := dialer.DialContext(p.ctx, "tcp", p.cfg.Target)
	reportResult(err)
	if err != nil {
		return nil, err
	}
	return conn.(*net.TCPConn), nil
}

// beginDial returns a callback for the result of a dial to the target that starts now. Success means that the
// target is up, and ECONNREFUSED that it is down. Other errors prove nothing.
//
// Dials can finish out of order, so the callback ignores a result from an earlier generation. An old refusal
// would otherwise close the listener of a target that is back, and reset the clients that wait to be
// accepted.
func (p *Proxy) beginDial() (reportResult func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	generation := p.generation
	return func(err error) {
		targetUp := err == nil
		if !targetUp && !errors.Is(err, syscall.ECONNREFUSED) {
			return
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.generation == generation && p.targetUp != targetUp {
			p.targetUp = targetUp
			p.generation++
			p.updateListenerLocked()
		}
	}
}

// resetLoop resets all connections periodically while a link has ResetEvery set. If both have, the shorter
// interval applies.
func (p *Proxy) resetLoop() {
	for {
		upstream, upstreamChanged := p.cfg.Upstream.current()
		downstream, downstreamChanged := p.cfg.Downstream.current()
		every := upstream.ResetEvery
		downstreamIsSooner := downstream.ResetEvery > 0 && downstream.ResetEvery < every
		if every == 0 || downstreamIsSooner {
			every = downstream.ResetEvery
		}
		var due <-chan time.Time // stays nil, and never fires, if neither link has resets
		if every > 0 {
			due = time.After(every)
		}
		select {
		case <-p.ctx.Done():
			return
		case <-upstreamChanged:
		case <-downstreamChanged:
		case <-due:
			p.resetUnlessChanged(upstreamChanged, downstreamChanged)
		}
	}
}

// resetUnlessChanged resets all connections unless a link has changed. It checks under the lock, so no reset
// follows a [Link.Set] that has ended the fault.
func (p *Proxy) resetUnlessChanged(upstreamChanged, downstreamChanged <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-upstreamChanged:
	case <-downstreamChanged:
	default:
		p.resetLocked(func(*connection) bool { return true })
	}
}
