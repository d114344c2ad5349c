package faultynet

// Connections returns the number of accepted connections that are still open.
func (p *Proxy) Connections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}
