package ondemand

// Mode is the part that a replica takes in placement. In every mode, it serves the keys that it has,
// and starts a free key that no other replica takes.
type Mode uint8

// The modes.
const (
	ModeNormal     Mode = iota
	ModeCordoned        // it attracts no keys, and moves none for balance
	ModeEvacuating      // it also moves its keys to replicas in normal mode, at the pace of balancing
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

// mayStartKeyLocked reports whether recent failed starts allow another. A replica that is suspected of causing them
// tries one key at a time.
func (p *placer[T]) mayStartKeyLocked() bool {
	onTrial := p.hookFailures.suspect() && len(p.adopter.adoptions) > 0
	return !onTrial && p.now() >= p.hookFailures.retryAt
}

// unreachableLocked reports whether all peers say that they cannot reach this replica.
func (p *placer[T]) unreachableLocked() bool { return p.peers.allComplain(p.now()) }

// wantsFreeKeysLocked reports whether this replica is a good place for a key that runs nowhere.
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
