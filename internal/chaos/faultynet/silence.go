package faultynet

import "net"

// silencer makes the connections of one client half-open. The proxy's mutex guards it.
type silencer struct {
	ports    func() map[int]bool
	known    map[int]bool // the latest result of ports
	silenced int
}

// Silence drops all data on the current and future connections of one client, whose source ports the function returns.
// The other clients are not affected. heal resets those connections, and returns how many there were. The proxy's links
// must not change until then.
func (p *Proxy) Silence(ports func() map[int]bool) (heal func() int) {
	s := &silencer{ports: ports}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silencer = s
	s.refresh(p.conns)
	return func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.silencer = nil
		p.resetLocked(func(cn *connection) bool { return cn.silent.Load() })
		return s.silenced
	}
}

// admit applies the fault to cn, which is the newest of conns. Finding the ports is slow, so a burst of the client's
// connections shares one result. Otherwise it would hold up those of other clients.
func (s *silencer) admit(cn *connection, conns map[*connection]struct{}) {
	s.apply(cn)
	if !cn.silent.Load() {
		s.refresh(conns)
	}
}

func (s *silencer) refresh(conns map[*connection]struct{}) {
	s.known = s.ports()
	for cn := range conns {
		s.apply(cn)
	}
}

func (s *silencer) apply(cn *connection) {
	port := cn.client.RemoteAddr().(*net.TCPAddr).Port
	if s.known[port] && !cn.silent.Load() {
		cn.silent.Store(true)
		s.silenced++
	}
	delete(s.known, port) // another client may get it next
}
