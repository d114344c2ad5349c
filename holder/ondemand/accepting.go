package ondemand

// Mode says whether a replica takes keys from its peers, or gives keys to them. In every mode, it serves the keys that
// it has, and starts a key without an owner if no other replica does.
type Mode uint8

// The modes.
const (
	// ModeNormal takes keys from peers and gives keys to them, to balance the load.
	ModeNormal Mode = iota
	// ModeCordoned takes no keys from peers, and gives none away for balance.
	ModeCordoned
	// ModeEvacuating takes no keys from peers, and moves its own to replicas in normal mode, at the pace of balancing.
	ModeEvacuating
)

// SetMode changes the mode, for example before a shutdown or while a dependency fails. Unlike a drain,
// it can be undone.
func (r *Replica[T]) SetMode(mode Mode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mode = mode
}

// acceptingLocked reports whether this replica takes more keys from its peers.
func (p *placer[T]) acceptingLocked() bool {
	r := p.replica
	willing := !r.draining() && r.mode == ModeNormal && r.hasCapacityLocked()
	able := p.mayStartKeyLocked() && !p.unreachableLocked()
	return willing && able
}

// mayStartKeyLocked reports whether recent failures of the start hook allow this replica to take another key.
//
// A suspect replica takes one key at a time from its peers, and waits until retryAt after each failure.
func (p *placer[T]) mayStartKeyLocked() bool {
	takingKey := len(p.adopter.adoptions) > 0 // it is acquiring or starting a key for a peer
	if p.hookFailures.suspect() && takingKey {
		return false
	}
	return p.now() >= p.hookFailures.retryAt
}

// unreachableLocked reports whether all peers say that they cannot reach this replica.
func (p *placer[T]) unreachableLocked() bool { return p.peers.allComplain(p.now()) }

// wantsFreeKeysLocked reports whether this replica is a good place for a key without an owner. A suspect replica is
// not: it takes only keys that run on a peer, and so are known to work.
func (p *placer[T]) wantsFreeKeysLocked() bool {
	return p.acceptingLocked() && !p.hookFailures.suspect()
}

// reasonLocked returns why this replica would move a key now.
func (p *placer[T]) reasonLocked() Reason {
	switch {
	case p.replica.draining():
		return ReasonDrain
	case p.unreachableLocked():
		return ReasonUnreachable
	case p.replica.mode == ModeEvacuating:
		return ReasonEvacuation
	default:
		return ReasonBalance
	}
}
