package ondemand

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// This file is the side of a move that gives a key away. adopter.go is the side that takes it, and
// messages.go describes the exchange.

const (
	// offerTimeout is how long a peer has to claim an offered key, or to start an assigned one.
	offerTimeout = 2 * time.Second
	// restTime is how long balancing skips a key that a peer has declined.
	restTime = 5 * time.Second
)

// offerLocked asks a peer to take over a, unless that peer already has limit keys.
func (p *placer[T]) offerLocked(a *activation[T], to string, limit int) {
	p.offers.open(a.lease.Key(), a, p.peers[to], p.now())
	p.group.Send(group.Message{Peer: to, Kind: kindOffer, Key: a.lease.Key(), Limit: limit})
}

// assignLocked asks a peer to start a free key, and returns a channel that is closed when the peer is
// done or overdue. It returns nil if the key should start on this replica instead.
func (p *placer[T]) assignLocked(key string) <-chan struct{} {
	p.updatePeersLocked()
	loads := p.loadsLocked()
	if len(loads.peers) == 0 || p.offers.has(key) {
		return nil
	}
	if p.wantsFreeKeysLocked() && !loads.assignsNewKeys() {
		return nil
	}

	to := loads.least().name
	p.group.Send(group.Message{Peer: to, Kind: kindAssign, Key: key})
	o := p.offers.open(key, nil, p.peers[to], p.now())
	return o.ended
}

// receiveClaimLocked begins to move a key that a peer has claimed, unless the peer cannot have it.
func (p *placer[T]) receiveClaimLocked(key string, from *peer) (accepted bool) {
	a := p.replica.active[key]
	o := p.offers.byKey[key]
	if o == nil && a != nil && a.movableLocked() {
		// If the store is slow, a claim can arrive after its offer has expired. It is still useful.
		o = p.offers.open(key, a, from, p.now())
	}
	if o == nil || o.state == offerAssigned || o.to != from {
		return false
	}

	p.offers.claim(o)
	p.beginMoveLocked(a)
	return true
}

// beginMoveLocked makes a key stop as soon as its callers allow, unless it is already moving.
func (p *placer[T]) beginMoveLocked(a *activation[T]) {
	r := p.replica
	if a.usage.Phase() != handover.Serving {
		return
	}
	if r.draining() {
		a.moveLocked(ReasonDrain, r.drain.move(a))
		return
	}
	timeout := r.config.DrainTimeout
	a.moveLocked(p.reasonLocked(), handover.Move{Deadline: p.now() + timeout, Extension: timeout})
}

// abandonOfferLocked closes an offer that has moved no key of this replica, and decides what becomes of the key.
func (p *placer[T]) abandonOfferLocked(o *offer[T]) {
	p.offers.close(o)
	if o.state == offerAssigned {
		return
	}
	if !p.replica.draining() {
		o.local.usage.Stay()
		o.local.restUntil = p.now() + restTime
		return
	}

	// In a drain, the key must leave. If the peer has stopped accepting keys, the drain offers it to
	// another. Otherwise it leaves without a successor.
	if o.to.Accepting {
		p.beginMoveLocked(o.local)
	}
}

// expireOffersLocked abandons the offers whose peer is gone, or has not responded in time.
func (p *placer[T]) expireOffersLocked() {
	for _, o := range p.offers.byKey {
		peerGone := !o.to.reachable || p.peers[o.to.Name] == nil
		switch {
		case peerGone:
			if o.state == offerClaimed {
				p.group.Send(group.Message{Peer: o.to.Name, Kind: kindEnd, Key: o.key})
			}
			p.abandonOfferLocked(o)

		case o.state != offerClaimed && p.now() >= o.deadline:
			peerSilent := o.to.Epoch == o.peerEpoch
			if peerSilent {
				o.to.ignoredUntil = p.now() + verdictAge
			}
			p.abandonOfferLocked(o)
		}
	}
}

// cheapestKeysLocked chooses up to n keys to offer, in the order of their [handover.Cost]. Moving a cheap
// key at most delays its callers. Moving a costly one may cut them.
func (p *placer[T]) cheapestKeysLocked(n int) (cheap, costly []*activation[T]) {
	r := p.replica
	now := p.now()
	var byCost [handover.Costs][]*activation[T]
	maxCost := handover.CutsRequests
	for key, a := range r.active {
		if len(byCost[handover.Free]) >= n {
			return byCost[handover.Free], nil
		}
		if !a.movableLocked() || p.offers.has(key) {
			continue
		}

		cost := a.usage.Cost(now, r.config.DrainTimeout)
		if now < a.restUntil && !r.draining() {
			// A peer has declined this key, but it can soon be offered again. That is better than moving
			// a key that costs more, unless that one is cheap too.
			maxCost = min(maxCost, max(cost, handover.Delays))
			continue
		}
		byCost[cost] = append(byCost[cost], a)
	}

	chosen := firstN(slices.Concat(byCost[:maxCost+1]...), max(0, n))
	cheap = firstN(chosen, len(byCost[handover.Free])+len(byCost[handover.Delays]))
	return cheap, chosen[len(cheap):]
}

// firstN returns the first n elements of s, or all if there are fewer.
func firstN[E any](s []E, n int) []E { return s[:min(n, len(s))] }
