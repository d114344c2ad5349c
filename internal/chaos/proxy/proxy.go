package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Config says what a [Proxy] stands between. All fields are needed.
type Config struct {
	// Listen is where it listens, host:port. The port should be one that the system
	// gives to nobody by itself, since the listener comes and goes.
	Listen string
	// Target is the address behind it.
	Target string
	// Forth is the link from whoever connects to the target, Back the one back.
	Forth, Back *Link
}

const (
	// probeInterval is how often it is looked whether something listens behind.
	probeInterval = 20 * time.Millisecond
	// dialTimeout bounds a connection to the target, which is on this machine.
	dialTimeout = 2 * time.Second
)

// Proxy is one listener in front of one address. Its methods are safe for concurrent
// use.
type Proxy struct {
	cfg    Config
	ctx    context.Context
	stop   context.CancelFunc
	joined sync.WaitGroup
	// poke has tendLoop look again; one pending signal.
	poke chan struct{}

	mu       sync.Mutex
	listener *net.TCPListener // nil while connections are refused
	conns    map[*connection]struct{}
	// up says that something listens behind; generation counts how often that has changed or
	// was denied, so that a dial from before is not believed.
	up         bool
	generation int
}

// Open starts a proxy. Until something listens at the target it refuses connections.
// The address to listen at is tried once, so that one in use is an error here.
func Open(cfg Config) (*Proxy, error) {
	ln, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("open a proxy: %w", err)
	}
	if err := ln.Close(); err != nil {
		return nil, fmt.Errorf("open a proxy: %w", err)
	}
	p := &Proxy{cfg: cfg, poke: make(chan struct{}, 1), conns: map[*connection]struct{}{}}
	p.ctx, p.stop = context.WithCancel(context.Background())
	cfg.Forth.join(p)
	cfg.Back.join(p)
	p.joined.Go(p.tendLoop)
	p.joined.Go(p.resetLoop)
	return p, nil
}

// Addr returns where the proxy listens.
func (p *Proxy) Addr() string { return p.cfg.Listen }

// Down tells that nothing listens behind any more. When it returns, connections are
// refused, unless a cut link would keep the rejection from arriving. What is connected
// ends by itself, as far as the links let that through.
func (p *Proxy) Down() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.up = false
	p.generation++
	p.tendLocked()
}

// Close resets all connections, and returns when nothing of the proxy runs any more.
// Idempotent.
func (p *Proxy) Close() {
	p.cfg.Forth.leave(p)
	p.cfg.Back.leave(p)
	p.stop()
	p.mu.Lock()
	p.closeListenerLocked()
	p.resetLocked(func(*connection) bool { return true })
	p.mu.Unlock()
	p.joined.Wait()
}

// Reset resets all connections.
func (p *Proxy) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetLocked(func(*connection) bool { return true })
}

func (p *Proxy) resetLocked(which func(*connection) bool) {
	for cn := range p.conns {
		if which(cn) {
			cn.reset()
		}
	}
}

// holds reports whether neither a connection nor its rejection gets through, and silent
// whether a connection gets through and then nothing.
func (p *Proxy) holds() (holds, silent bool) {
	forth, _ := p.cfg.Forth.current()
	back, _ := p.cfg.Back.current()
	return forth.Cut || back.Cut, forth.HalfOpen || back.HalfOpen
}

// linkChanged does at once what a new state of a link asks for: connections that were
// silent are forgotten by one side when they are so no longer, and reset.
func (p *Proxy) linkChanged() {
	_, silent := p.holds()
	p.mu.Lock()
	defer p.mu.Unlock()
	if silent {
		for cn := range p.conns {
			cn.silent.Store(true)
		}
	} else {
		p.resetLocked(func(cn *connection) bool { return cn.silent.Load() })
	}
	p.tendLocked()
	wakeup.Signal(p.poke)
}

// tendLoop looks whether something listens behind, until the proxy is closed.
func (p *Proxy) tendLoop() {
	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()
	for {
		p.probe()
		select {
		case <-p.ctx.Done():
			return
		case <-p.poke:
		case <-ticker.C:
		}
	}
}

// probe connects to the target, if that is not known to be there.
func (p *Proxy) probe() {
	p.mu.Lock()
	p.tendLocked()
	up := p.up
	p.mu.Unlock()
	if up {
		return
	}
	if conn, err := p.dialTarget(); err == nil {
		_ = conn.Close()
	}
}

// tendLocked opens or closes the listener.
func (p *Proxy) tendLocked() {
	holds, silent := p.holds()
	if !p.up && !holds && !silent {
		p.closeListenerLocked()
		return
	}
	if p.listener != nil || p.ctx.Err() != nil {
		return
	}
	ln, err := net.Listen("tcp", p.cfg.Listen)
	if err != nil {
		return // tried again at the next look
	}
	p.listener = ln.(*net.TCPListener)
	p.joined.Go(func() { p.acceptLoop(ln) })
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
		case err != nil: // too many open files, and the like: it may pass
			select {
			case <-p.ctx.Done():
			case <-time.After(probeInterval):
			}
		default:
			p.serve(conn.(*net.TCPConn))
		}
	}
}

func (p *Proxy) serve(conn *net.TCPConn) {
	cn := newConnection(p, conn)
	_, silent := p.holds()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		abort(conn)
		return
	}
	cn.silent.Store(silent)
	p.conns[cn] = struct{}{}
	p.joined.Go(func() {
		cn.run()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, cn)
	})
}

// dialTarget connects to the target, and learns from that whether it is there.
func (p *Proxy) dialTarget() (*net.TCPConn, error) {
	learn := p.beginDial()
	dialer := net.Dialer{Timeout: dialTimeout}
	conn, err := dialer.DialContext(p.ctx, "tcp", p.cfg.Target)
	learn(err)
	if err != nil {
		return nil, err
	}
	return conn.(*net.TCPConn), nil
}

// beginDial returns what takes the result of a dial that begins now: a connection opens the
// listener, a rejection closes it. A result is ignored if the proxy has learned something meanwhile:
// closing the listener for an old rejection would reset the clients that it has not accepted yet.
func (p *Proxy) beginDial() (learn func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	generation := p.generation
	return func(err error) {
		up := err == nil
		if !up && !errors.Is(err, syscall.ECONNREFUSED) {
			return
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.generation == generation && p.up != up {
			p.up = up
			p.generation++
			p.tendLocked()
		}
	}
}

// resetLoop resets all connections again and again while a link says so.
func (p *Proxy) resetLoop() {
	for {
		forth, forthChanged := p.cfg.Forth.current()
		back, backChanged := p.cfg.Back.current()
		every := forth.ResetEvery
		if every == 0 || back.ResetEvery > 0 && back.ResetEvery < every {
			every = back.ResetEvery
		}
		var due <-chan time.Time
		if every > 0 {
			due = time.After(every)
		}
		select {
		case <-p.ctx.Done():
			return
		case <-forthChanged:
		case <-backChanged:
		case <-due:
			p.Reset()
		}
	}
}
