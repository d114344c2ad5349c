package connlimit

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// rejectionTime is how long a connection stays open ("lingers") after the pool has given it up. If it were closed
// immediately, a client that reconnects in a tight loop could saturate a CPU.
const rejectionTime = 3 * time.Second

// listener rejects the connections that its pool does not admit.
type listener struct {
	net.Listener
	pool *Pool
	open context.Context
	stop context.CancelFunc
}

// Limit returns a listener that accepts from ln within the limits of p. Closing it also unblocks the connections that
// are waiting for their [budget] of CPU time.
func (p *Pool) Limit(ln net.Listener) net.Listener {
	l := &listener{Listener: ln, pool: p}
	l.open, l.stop = context.WithCancel(context.Background())
	return l
}

// Close implements [net.Listener].
func (l *listener) Close() error {
	l.stop()
	return l.Listener.Close()
}

// Accept implements [net.Listener].
func (l *listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		host, _, err := net.SplitHostPort(conn.RemoteAddr().String())
		if err != nil { // not an IP connection, as in the simulation
			return conn, nil
		}

		c := l.newConn(conn, networkOf(host))
		// If c exceeds a limit, the pool gives up one connection. It prefers an older one whose caller has not
		// authenticated. Otherwise it gives up c itself, and the server never sees c.
		excess := l.pool.add(c, host)
		if excess != nil {
			l.reject(excess)
		}
		if excess != c {
			return c, nil
		}
	}
}

func (l *listener) newConn(conn net.Conn, address string) *Conn {
	c := &Conn{Conn: conn, pool: l.pool, meter: meter{budget: l.pool.budgets.of(address), address: address}}
	c.handshake.meter = &c.meter
	c.whileOpen, c.endOpen = context.WithCancel(l.open)
	c.whileUntrusted, c.endUntrusted = context.WithCancel(c.whileOpen)
	return c
}

// reject closes a connection that the pool has given up, normally after rejectionTime. If its caller authenticates
// meanwhile, the connection can get its place back, and then stays open.
func (l *listener) reject(c *Conn) {
	p := l.pool
	p.reportRejection("per-address or total limit reached", "address", c.meter.address,
		"limit", p.perAddress, "total_limit", p.total, "listen_addr", l.Addr().String())
	if p.stateOf(c) == closed { // the pool has no file descriptor to spare for the delay
		_ = c.Close()
		return
	}
	time.AfterFunc(rejectionTime, func() {
		if p.stateOf(c) == lingering {
			_ = c.Close()
		}
	})
}

// networkOf returns the address whose CPU budget pays for host. For IPv4, that is host itself. An IPv6 host can
// choose any address of its /64 network, so the whole network counts as one.
func networkOf(host string) string {
	ip, err := netip.ParseAddr(host)
	if err != nil || ip.Unmap().Is4() {
		return host
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}
