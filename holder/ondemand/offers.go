package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
)

// This file is the side of a move that gives a key away. adopter.go is the side that takes it.
//
//	offerLocked         This replica offers a running key to a peer.
//	receiveClaimLocked  The peer claims the key: it is now in the key's wait queue at the cluster.
//	beginMoveLocked     The key stops when its callers allow. Its release grants the lease to the peer.

const (
	// offerTimeout is how long a peer has to respond to an offer, to repeat kindPreparing, or to start an assigned key.
	offerTimeout = 2 * time.Second
	// restTime is how long balancing skips a key that a peer has declined.
	restTime = 5 * time.Second
	// optionalMoveTimeout is how long a key that could also stay waits for its callers, unless [Config.DrainTimeout] is
	// longer. It needs a limit, because a subscription never ends.
	optionalMoveTimeout = 2 * time.Minute
)

// isAssignment reports whether o is for a free key, instead of one that runs here.
func (o *offer[T]) isAssignment() bool { return o.state == offerAssigned }

// offerLocked asks a peer to take over a running key. The peer declines if it already has limit keys.
func (p *placer[T]) offerLocked(a *activation[T], to string, limit int) {
	a.offered = true
	p.offers.open(a.key, a, p.peers[to], p.now())
	p.group.Send(group.Message{
		Peer:        to,
		Kind:        kindOffer,
		Key:         a.key,
		Limit:       limit,
		Provisional: a.idle.provisional,
		Urgent:      p.isUrgentLocked(),
	})
}

// isUrgentLocked reports whether this replica's keys cannot wait for [Config.Prepare].
func (p *placer[T]) isUrgentLocked() bool {
	r := p.replica
	return r.mode == ModeEvacuating || (r.draining() && p.now() >= r.drain.prepareDeadline)
}

// assignLocked asks a peer to start a free key, and returns a channel that is closed when the peer has responded or
// offerTimeout has passed. It sends nothing if the key should start on this replica instead.
func (p *placer[T]) assignLocked(key string, fitsHere bool) (ended <-chan struct{}, sent bool) {
	p.updatePeersLocked()
	loads := p.loadsLocked()
	if len(loads.peers) == 0 || p.offers.has(key) {
		return nil, false
	}
	// Start the key here if this replica is healthy, and does not have many more keys than its peers.
	if fitsHere && p.wantsFreeKeysLocked() && !loads.assignsNewKeys() {
		return nil, false
	}

	to := loads.least().name
	p.group.Send(group.Message{Peer: to, Kind: kindAssign, Key: key})
	o := p.offers.openAssignment(key, p.peers[to], p.now())
	return o.ended, true
}

// receivePreparingLocked keeps an offer open for another offerTimeout, and reports whether the peer should continue.
func (p *placer[T]) receivePreparingLocked(key string, from *peer) (accepted bool) {
	o := p.ensureOfferLocked(key, from)
	if o == nil {
		// If the key has left, the peer learns that from the wait queue. A kindEnd could overtake its grant.
		// A guest asks only whether the key is serving, and stays.
		return !p.replica.keys.has(key) || (!from.Guest && p.isLeavingForLocked(key, from))
	}
	p.offers.advance(o, offerPreparing)
	o.peerEpoch = from.Epoch
	o.deadline = p.now() + offerTimeout
	return true
}

// receiveClaimLocked begins to move a key that a peer has claimed, and reports whether the peer should wait for it. It
// should not if the key has left, or is on offer to another peer.
func (p *placer[T]) receiveClaimLocked(key string, from *peer) (accepted bool) {
	a := p.replica.keys.byKey[key]
	if a != nil && a.invitation.answer(from.Name) {
		return true
	}
	o := p.ensureOfferLocked(key, from)
	switch {
	case o != nil:
		p.claimLocked(o)
	case from.Guest && a != nil && a.life.State().Responds(): // the guest then asks the next owner
		p.beginMoveLocked(a)
		if a.reason == ReasonBalance || a.reason == ReasonPriority {
			a.moveLocked(a.reason, p.requiredMove())
		}
	default:
		return p.isLeavingForLocked(key, from)
	}
	return true
}

func (p *placer[T]) claimLocked(o *offer[T]) {
	p.offers.advance(o, offerClaimed)
	o.running.claimed = true
	p.beginMoveLocked(o.running)
}

// ensureOfferLocked returns the offer of a running key to a peer that has responded, or nil. If the offer has expired,
// as when the cluster is slow, it opens it again if the key can still move.
func (p *placer[T]) ensureOfferLocked(key string, to *peer) *offer[T] {
	o, a := p.offers.byKey[key], p.replica.keys.byKey[key]
	switch {
	case o != nil && o.to == to && !o.isAssignment():
		return o
	case o == nil && a != nil && a.movableLocked():
		return p.offers.open(key, a, to, p.now())
	default:
		return nil
	}
}

// isLeavingForLocked reports whether key is about to be released without an offer, and the peer may have it.
func (p *placer[T]) isLeavingForLocked(key string, to *peer) bool {
	a := p.replica.keys.byKey[key]
	leaving := a != nil && (a.life.Moving() || a.life.State() == keystate.Stopping)
	return leaving && !p.offers.has(key) && to.isUsable(p.replica.mode)
}

// beginMoveLocked makes a key stop as soon as its callers allow, unless it is already moving.
func (p *placer[T]) beginMoveLocked(a *activation[T]) {
	r := p.replica
	if a.life.Moving() {
		return
	}
	if r.draining() {
		r.drain.beginMoveLocked(a, p.now())
		return
	}
	if r.mode == ModeEvacuating {
		a.moveLocked(ReasonEvacuation, r.evacuationMove())
		return
	}
	reason, move := p.reasonLocked(a.key), p.requiredMove()
	switch {
	case r.mode != ModeNormal:
	case reason == ReasonPriority:
		move.Deadline = max(move.Deadline, p.now()+optionalMoveTimeout)
		move.AwaitsStreams = true
	case reason == ReasonBalance:
		// Streams and old subscriptions get no more time, or a new replica could stay empty for long.
		move.Deadline = max(move.Deadline, a.life.InUseSince(p.now())+optionalMoveTimeout)
	}
	a.moveLocked(reason, move)
}

func (p *placer[T]) requiredMove() keystate.Move {
	return keystate.Move{Deadline: p.now() + p.replica.config.DrainTimeout}
}

// reasonLocked returns why a key moves from a replica that could keep it.
func (p *placer[T]) reasonLocked(key string) Reason {
	r := p.replica
	switch o := p.offers.byKey[key]; {
	case o != nil && o.to.Guest:
		return ReasonRequested
	case o != nil && r.listed.has(key) && o.to.Priority > r.config.Priority:
		return ReasonPriority
	default:
		return ReasonBalance
	}
}

// dropOfferLocked closes an offer that the peer has not taken up, and decides what becomes of its key.
func (p *placer[T]) dropOfferLocked(o *offer[T]) {
	p.offers.close(o)
	if o.isAssignment() { // the key does not run here
		return
	}
	if !p.replica.draining() {
		o.running.stayLocked() // cancels any move; balancing skips the key for restTime
		return
	}
	// This replica is draining, so the key has to go. If the peer no longer accepts keys, the drain offers the key to
	// another. Otherwise the drain could repeat the same offer forever, so release the key without a successor.
	if o.to.Accepting {
		p.beginMoveLocked(o.running)
	}
}

// expireOffersLocked drops the offers whose peer is gone, or has not responded in time. It also ends the wait for a
// preparing peer, if the keys can wait no longer.
func (p *placer[T]) expireOffersLocked() {
	for _, o := range p.offers.byKey {
		peerGone := !o.to.isUsable(p.replica.mode) || p.peers[o.to.Name] == nil
		claimed := o.state == offerClaimed
		switch {
		case peerGone:
			if claimed || o.state == offerPreparing { // tell the peer to stop waiting for the key
				p.group.Send(group.Message{Peer: o.to.Name, Kind: kindEnd, Key: o.key})
			}
			p.dropOfferLocked(o)

		case !claimed && p.now() >= o.deadline:
			if o.peerSilent() { // it may be dead, so give it no keys for a while
				o.to.ignoredUntil = p.now() + badNewsLifetime
			}
			p.dropOfferLocked(o)

		case o.state == offerPreparing && p.isUrgentLocked():
			p.claimLocked(o) // the peer is in the wait queue already
		}
	}
}
