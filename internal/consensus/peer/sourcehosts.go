package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
)

// sourceHosts holds the host from which each peer last connected. A peer that restarts with
// another address connects from there immediately, but a DNS cache can return the old address for
// its name for some time: 30 s in many Kubernetes clusters. The handshake verifies the identity
// of the node at either address. It is safe for concurrent use.
type sourceHosts struct {
	mu    sync.Mutex
	hosts map[string]string // by the node's name
	stale map[string]bool   // nodes that were not reached at addr the last time
}

func newSourceHosts() *sourceHosts {
	return &sourceHosts{hosts: map[string]string{}, stale: map[string]bool{}}
}

// record stores the host from which a node has connected.
func (s *sourceHosts) record(node string, from net.Addr) {
	host, _, err := net.SplitHostPort(from.String())
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[node] = host
}

// route returns the address at which to dial a node: addr, or the host that it connected from if
// addr has a stale DNS name.
func (s *sourceHosts) route(node, addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if _, notIP := netip.ParseAddr(host); err != nil || notIP == nil {
		return addr
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if source := s.hosts[node]; s.stale[node] && source != "" {
		return net.JoinHostPort(source, port)
	}
	return addr
}

// failed records that a node was unreachable at route, so that the alternative is dialed next.
// After ECONNREFUSED from addr it stays with addr: the host is right, and the node may be starting.
// A canceled dial proves nothing.
func (s *sourceHosts) failed(ctx context.Context, node, addr, route string, err error) {
	if errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, syscall.ECONNREFUSED) && route == addr {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stale[node] = route == addr
}

// reach dials node id, whose address is addr, and exchanges handshakes with it.
func (p *Port) reach(ctx context.Context, id, addr string, handshake Handshake) (net.Conn, Handshake, error) {
	name := NodeName(id)
	route := p.sources.route(name, addr)
	conn, err := p.connect(ctx, route)
	if err != nil {
		p.sources.failed(ctx, name, addr, route, err)
		return nil, Handshake{}, fmt.Errorf("dial node %q: %w", id, err)
	}
	response, err := p.exchange(ctx, conn, handshake)
	if err == nil && response.ID != name {
		err = &RejectedError{ID: id, Reason: fmt.Sprintf("node %q responded at %s: check the addresses in --cluster and --dial", response.ID, route)}
	}
	if err != nil {
		p.sources.failed(ctx, name, addr, route, err)
		_ = conn.Close()
		return nil, response, err
	}
	return conn, response, nil
}
