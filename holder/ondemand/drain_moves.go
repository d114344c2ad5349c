package ondemand

import "slices"

// This file has the steps by which the placer empties a draining replica. drain.go starts the drain.

// drainWindow limits the keys that a draining replica has in transit: those that it has offered without
// a response yet, and those that are stopping.
const drainWindow = 256

// drainLocked offers the next keys to the peers with the fewest. If there is no peer, or no time to
// look for one, it stops all keys without a successor.
func (p *placer[T]) drainLocked() {
	r := p.replica
	if r.keys.stopping == len(r.keys.active) { // every key is already stopping
		return
	}
	if p.now() >= r.drain.peerSearchDeadline || len(p.loadsLocked().peers) == 0 {
		for _, a := range r.keys.active {
			p.beginMoveLocked(a)
		}
		return
	}

	// Offer keys in batches, when half of the window is free.
	inTransit := p.offers.unclaimed + r.keys.stopping
	if inTransit > drainWindow/2 {
		return
	}

	cheap, costly := p.cheapestKeysLocked(drainWindow - inTransit)
	for _, a := range slices.Concat(cheap, costly) {
		p.offerLocked(a, p.loadsLocked().least().name, noLimit)
	}
}

// drainBusyKeysLocked begins to move the keys that cannot stop yet, usually because of a long request.
//
// Such a key can move without a cut only in the gap between two requests, and could miss that gap while it waited
// for its turn to be offered. It needs no offer, because its client's next request starts it on a peer.
func (p *placer[T]) drainBusyKeysLocked() {
	for _, a := range p.replica.keys.active {
		if a.movableLocked() && a.usage.WouldWait(p.replica.drain.moveFor(a), p.now()) {
			p.beginMoveLocked(a)
		}
	}
}

// drainNowLocked acts on a new or changed [drainPlan], without waiting for the next tick.
func (p *placer[T]) drainNowLocked() {
	p.group.Publish() // tells the peers that this replica takes no more keys
	p.updatePeersLocked()
	p.drainBusyKeysLocked() // now, so that they do not miss a gap between two long requests
	p.drainLocked()
}
