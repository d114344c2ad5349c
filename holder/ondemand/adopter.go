package ondemand

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/lease"
)

// This file is the side of a move that takes a key. To "adopt" a key is to acquire and start it because a peer has
// asked for that, with one of two messages:
//
//   - An offer (kindOffer) is for a key that the peer owns. This replica joins the key's wait queue at the store,
//     and replies with a claim (kindClaim). The peer then releases the key, and the store grants it to this
//     replica.
//   - An assignment (kindAssign) is for a free key, which this replica acquires immediately.
//
// The reply kindEnd tells the peer to stop waiting. messages.go has the whole protocol.
//
// A key is "reserved" while it counts toward MaxKeys, from before its acquire until after its release. A replica is
// "suspect" after several different keys in a row have failed to start on it; see [startRecord].

// maxAdoptions is the number of adoptions in progress at which a replica declines offers that are only for balance.
const maxAdoptions = 512

// adopter tracks the adoptions of a replica. The replica's mutex guards it.
type adopter[T any] struct {
	replica *Replica[T]
	placer  *placer[T]

	adoptions map[string]adoption // in progress, by key
	starting  int                 // adoptions that have their lease, and are running the start hook
}

// adoption is a key that this replica is acquiring or starting for a peer.
type adoption struct {
	from   string             // the peer's name
	cancel context.CancelFunc // stops the wait for the lease
}

// receiveLocked begins to adopt the key of an offer or assignment, unless this replica declines it.
func (ad *adopter[T]) receiveLocked(m group.Message) (accepted bool) {
	r, p := ad.replica, ad.placer

	current, adopting := ad.adoptions[m.Key]
	ownerChanged := adopting && m.Kind == kindOffer && current.from != m.Peer
	if ownerChanged && p.acceptingLocked() {
		// Peer A has offered this key earlier, but peer B acquired it first, and now offers it too. This replica is
		// still in the key's wait queue, so it only has to send B a claim.
		ad.adoptions[m.Key] = adoption{from: m.Peer, cancel: current.cancel}
		p.reply(m, kindClaim)
		return true
	}

	// A "listed" key runs even without requests. Any other key exists only to serve them, and a replica without an
	// address gets none.
	if r.config.Address == "" && !r.listed.has(m.Key) {
		p.group.Send(group.Message{Peer: m.Peer, Kind: kindUnlisted})
		return false
	}
	if ad.declinesLocked(m) {
		return false
	}
	ad.beginLocked(m)
	return true
}

// declinesLocked reports whether this replica cannot take the key of m now.
func (ad *adopter[T]) declinesLocked(m group.Message) bool {
	p := ad.placer
	if !p.acceptingLocked() || ad.replica.reserved[m.Key] != nil {
		return true
	}
	// A suspect replica does not know whether it or the keys were at fault. An offered key settles that, because it is
	// running on a peer. An assigned key may itself be broken, so decline it.
	if p.startFailures.suspect() && m.Kind == kindAssign {
		return true
	}
	if m.Limit <= noLimit { // the key has to go somewhere, as in a drain
		return false
	}
	// The offer is only for balance, and m.Limit is this replica's fair share of the keys.
	busy := ad.starting >= maxKeyOperations || len(ad.adoptions) >= maxAdoptions
	return p.keyCountLocked() >= m.Limit || busy
}

// beginLocked reserves the key of m, and adopts it in the background.
func (ad *adopter[T]) beginLocked(m group.Message) {
	r := ad.replica
	r.reserveLocked(m.Key)
	// Give a sign of life now, by publishing this replica's key count. Starting the key may take longer than
	// offerTimeout, after which the peer would avoid this replica as unresponsive.
	ad.placer.group.Publish()

	// Before the owner releases the key, it waits for its callers, and then runs its stop hook. Either timeout may
	// be configured as practically infinite, so each is capped to keep the sum from overflowing.
	moveTime := min(r.config.DrainTimeout, lease.MaxTTL) + min(r.config.HookTimeout, lease.MaxTTL)
	ctx, cancel := context.WithTimeout(r.untilDrain, lookupTimeout+moveTime)
	ad.adoptions[m.Key] = adoption{from: m.Peer, cancel: cancel}
	r.wg.Go(func() {
		defer cancel()
		ad.adopt(ctx, m)
	})
}

// cancelLocked stops waiting for the key of m, if it was to come from the sender.
func (ad *adopter[T]) cancelLocked(m group.Message) {
	if current := ad.adoptions[m.Key]; current.from == m.Peer {
		current.cancel()
	}
}

// adopt acquires and starts the key of m, and records the result.
func (ad *adopter[T]) adopt(ctx context.Context, m group.Message) {
	r, p := ad.replica, ad.placer

	var started *activation[T]
	l, acquireErr := ad.acquire(ctx, m)
	if acquireErr == nil {
		ad.addStarting(1)
		started, _ = r.activate(l) // logs its error
		ad.addStarting(-1)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	delete(ad.adoptions, m.Key)
	if started != nil {
		started.ranOnPeer = m.Kind == kindOffer
		r.admitLocked(started, 0) // no callers are waiting for it
	} else {
		r.unreserveLocked(m.Key)
	}

	if acquireErr != nil || m.Kind == kindAssign {
		// Tell the peer to stop waiting. Only a completed handover needs no reply, because the peer closed its offer
		// when it released the key.
		p.reply(m, kindEnd)
	} else if started == nil {
		// The peer could run the key, so this replica is at fault, even if the hook returned ErrRefused.
		p.startFailures.fail(m.Key, p.now())
		p.startFailures.backOff(p.now())
	}
}

func (ad *adopter[T]) addStarting(n int) {
	ad.replica.mu.Lock()
	defer ad.replica.mu.Unlock()
	ad.starting += n
}

// acquire takes an assigned key immediately. For an offered key, it waits at the store, and sends the
// claim once it is in the queue.
func (ad *adopter[T]) acquire(ctx context.Context, m group.Message) (*holder.Lease, error) {
	r := ad.replica
	if m.Kind == kindAssign {
		return r.holder.Acquire(ctx, m.Key, r.keyAttributes)
	}
	claim := sync.OnceFunc(func() { ad.placer.reply(m, kindClaim) })
	claimWhenQueued := holder.WithWaitObserver(func(lease.HeldError) { claim() })
	return r.holder.Await(ctx, m.Key, r.keyAttributes, claimWhenQueued)
}
