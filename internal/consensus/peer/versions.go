package peer

// Each node announces in its handshakes the highest version of log entries that it supports. This file reports
// those versions, so that the leader writes only entries that every member can apply.

// EntryVersion returns the highest entry version that all members support, or 0 if any member's
// version is unknown.
func (p *Port) EntryVersion() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	lowest := p.cfg.EntryVersion
	for _, m := range p.members.Members {
		lowest = min(lowest, p.supportedLocked(m))
	}
	return lowest
}

// supportedLocked returns the highest entry version that m supports; 0 if it is not known.
func (p *Port) supportedLocked(m Member) uint64 {
	if m.ID == p.cfg.Identity.ID {
		return p.cfg.EntryVersion
	}
	return p.peers[p.members.ServerID(m.ID, m.Incarnation)].EntryVersion
}

// Outdated returns the names of the members that do not support that entry version, or
// whose version is not known.
func (p *Port) Outdated(version uint64) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var names []string
	for _, m := range p.members.Members {
		if p.supportedLocked(m) < version {
			names = append(names, m.ID)
		}
	}
	return names
}
