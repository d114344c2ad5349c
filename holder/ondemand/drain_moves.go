package ondemand

import "slices"

// A replica "drains" when it gives up all its keys, for example before it exits. drain.go starts that, and this file
// has the steps, which belong to the [placer]. A key normally leaves like this:
//
//  1. This replica offers the key to another replica, a "peer" (offerLocked).
//  2. The peer claims the offer.
//  3. The key "moves": it stops here as soon as its requests allow (beginMoveLocked), and the peer takes it over.
//
// Requests that outlast the drain timeout are "cut", that is, canceled. In the code, a is the [activation] of a key:
// its state while it runs on this replica.

// drainWindow limits the keys that a draining replica has in transit: those whose offer is not claimed yet, and those
// that are stopping.
const drainWindow = 256

// drainNextKeysLocked offers the next keys, each to the peer that has the fewest keys. If there is no peer, or no
// time left to look for one, it stops all keys without offering them.
func (p *placer[T]) drainNextKeysLocked() {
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

	// Moving a cheap key only delays its requests, whereas moving a costly one may cut them.
	cheap, costly := p.cheapestKeysLocked(drainWindow - inTransit)
	for _, a := range slices.Concat(cheap, costly) {
		emptiestPeer := p.loadsLocked().least().name
		p.offerLocked(a, emptiestPeer, noLimit) // the peer accepts however many keys it has
	}
}

// drainBusyKeysLocked begins to move the keys that cannot stop yet, usually because of a long request.
//
// Suppose that a client sends one long poll after another. Its key can stop without a cut only in the gap between two
// polls, and could miss that gap while it waited for its turn to be offered. So the key skips the offer. The client's
// next request starts it on a peer anyway.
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
	p.drainNextKeysLocked()
}
