package ondemand

import "github.com/leasenode/leasenode/holder/internal/group"

// The kinds of messages that replicas exchange in order to move keys. Package group delivers them through the
// cluster. Any message can be late or lost.
//
// A key moves in three steps:
//
//  1. Its owner sends an offer to a peer.
//  2. The peer joins the key's wait queue at the cluster, runs [Config.Prepare], waits for a turn, and sends a claim.
//  3. The owner stops the key when its callers allow (see package keystate), and releases the lease.
//     The cluster grants the key to the waiting peer in the same step.
const (
	// kindOffer asks the peer to take over a key of the sender. If the message has a Limit, a peer that
	// already has that many keys declines. If it is Urgent, the peer claims it immediately.
	kindOffer = "offer"
	// kindPreparing accepts an offer, but asks the owner to keep serving until the claim. The sender repeats it.
	// A guest sends it to learn whether a key is serving: to the target of a move, or as Urgent to its origin.
	kindPreparing = "preparing"
	// kindClaim accepts an offer: the sender is now waiting for the key at the cluster.
	kindClaim = "claim"
	// kindAssign asks the peer to start a free key.
	kindAssign = "assign"
	// kindEnd ends an offer, claim or assignment, whatever the result.
	kindEnd = "end"
	// kindUnlisted says that the sender takes only the keys of its [Config.Keys], and was offered another. With a Key,
	// it declines an offer for priority, and is only about that key.
	kindUnlisted = "unlisted"
)

// noLimit is the Limit of an offer that the peer should accept however many keys it has.
const noLimit = 0

// isForBalance reports whether m offers a key that could also stay where it is.
func isForBalance(m group.Message) bool { return m.Limit > noLimit }

// isForPriority reports whether m offers a listed key because the recipient has a higher [Config.Priority].
func isForPriority(m group.Message) bool { return m.Limit == anyShare }

// receive handles a message from a peer. It responds with kindEnd to a request that it declines.
func (p *placer[T]) receive(m group.Message) {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()

	p.updatePeersLocked()
	from := p.peers[m.Peer]
	if from == nil {
		return
	}

	accepted := true
	switch m.Kind {
	case kindOffer:
		accepted = p.adopter.receiveOfferLocked(m)
	case kindAssign:
		accepted = p.adopter.receiveAssignmentLocked(m)
	case kindPreparing:
		if a := p.replica.keys.byKey[m.Key]; a != nil && from.Guest && !m.Urgent {
			a.pinned = true // the target of a move may have had the key already
		}
		accepted = p.receivePreparingLocked(m.Key, from)
	case kindClaim:
		accepted = p.receiveClaimLocked(m.Key, from)
	case kindEnd:
		p.receiveEndLocked(m)
	case kindUnlisted:
		if m.Key == "" { // offer the sender no keys for a while
			from.unlistedUntil = p.now() + badNewsLifetime
		} else if p.replica.listed.has(m.Key) {
			from.unlisted[m.Key] = true
			delete(p.preference.given, m.Key)
		}
	}
	if !accepted {
		p.reply(m, kindEnd)
	}
}

// receiveEndLocked handles kindEnd. If this replica has offered or assigned the key to the sender, it closes that
// offer. Otherwise the key was to come from the sender, and this replica stops waiting for it.
func (p *placer[T]) receiveEndLocked(m group.Message) {
	if a := p.replica.keys.byKey[m.Key]; a != nil && a.invitation.answer(m.Peer) {
		return
	}
	if o := p.offers.byKey[m.Key]; o != nil && o.to.Name == m.Peer {
		p.dropOfferLocked(o)
		return
	}
	p.adopter.cancelLocked(m)
}

// reply sends the sender of m a message about the same key.
func (p *placer[T]) reply(m group.Message, kind string) {
	p.group.Send(group.Message{Peer: m.Peer, Kind: kind, Key: m.Key})
}
