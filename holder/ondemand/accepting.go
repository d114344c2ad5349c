package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
)

// Mode says whether a replica takes keys from its peers, or gives keys to them. In every mode, it serves the keys that
// it has, and starts a requested key if no other replica does.
type Mode uint8

// The modes.
const (
	// ModeNormal takes keys from peers and gives keys to them, to balance the load.
	ModeNormal Mode = iota
	// ModeCordoned takes no keys from peers, and gives none away for balance.
	ModeCordoned
	// ModeOffloading takes no keys from peers, but still gives them those above its share.
	ModeOffloading
	// ModeEvacuating takes no keys from peers, and gives up its own as a drain does, even if no peer has room for them.
	// It is for a replica that cannot serve, so a key waits for its callers for at most 2 s.
	ModeEvacuating
)

// SetMode changes the mode, for example before a shutdown or while a dependency fails. Unlike a drain,
// it can be undone.
func (r *Replica[T]) SetMode(mode Mode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	previous := r.mode
	r.mode = mode
	switch mode {
	case previous:
	case ModeNormal: // the fault that has ended may explain the failures
		r.placer.hookFailures = failureRecord{}
	case ModeEvacuating:
		for _, a := range r.keys.byKey {
			if a.life.Moving() && !r.draining() {
				a.moveLocked(a.reason, r.evacuationMove())
			}
			if r.placer.offers.has(a.key) { // do not wait for the claim of a peer that may be preparing
				r.placer.beginMoveLocked(a)
			}
		}
	case ModeCordoned, ModeOffloading:
	}
}

// evacuationTimeout limits [Config.DrainTimeout] in [ModeEvacuating].
const evacuationTimeout = 2 * time.Second

func (r *Replica[T]) evacuationMove() keystate.Move {
	return keystate.Move{Deadline: r.clock.Monotonic() + min(r.config.DrainTimeout, evacuationTimeout)}
}

// acceptingLocked reports whether this replica takes more keys from its peers.
func (p *placer[T]) acceptingLocked() bool {
	r := p.replica
	willing := !r.draining() && r.mode == ModeNormal && r.hasCapacityLocked()
	return willing && p.mayStartKeyLocked()
}

// mayStartKeyLocked reports whether recent failures of the start hook allow this replica to take another key.
//
// A suspect replica takes one key at a time from its peers, and waits until retryAt after each failure.
func (p *placer[T]) mayStartKeyLocked() bool {
	takingKey := len(p.adopter.adoptions) > 0 // it is acquiring or starting a key for a peer
	if p.hookFailures.suspect() && takingKey {
		return false
	}
	return p.now() >= max(p.hookFailures.retryAt, p.hookFailures.trialUntil)
}

// wantsFreeKeysLocked reports whether this replica is a good place for a key without an owner. A suspect replica is
// not: it takes only keys that run on a peer, and so are known to work.
func (p *placer[T]) wantsFreeKeysLocked() bool {
	return p.acceptingLocked() && !p.hookFailures.suspect()
}
