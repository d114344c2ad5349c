package ondemand

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/lease"
)

// maxAdoptions limits the keys for which a replica waits at the store in order to balance.
const maxAdoptions = 512

// adopter takes the keys that peers offer or assign to this replica; see messages.go. To adopt a key
// is to acquire and start it. The replica's mutex guards the adopter.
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
		// The sender got the key first, so this replica is still waiting for it.
		ad.adoptions[m.Key] = adoption{from: m.Peer, cancel: current.cancel}
		p.reply(m, kindClaim)
		return true
	}

	// Without an address, this replica gets no requests, and so has no use for an unlisted key.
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
	if p.starts.suspect() && m.Kind == kindAssign { // it tries only keys that have started elsewhere
		return true
	}
	if m.Limit <= noLimit {
		return false
	}
	busy := ad.starting >= maxRequests || len(ad.adoptions) >= maxAdoptions
	return p.keptLocked() >= m.Limit || busy
}

// beginLocked reserves the key of m, and adopts it in the background.
func (ad *adopter[T]) beginLocked(m group.Message) {
	r := ad.replica
	r.reserveLocked(m.Key)
	// Show the peer that this replica responds, however long the start takes.
	ad.placer.group.Publish()

	// The owner waits for its callers, and then runs its stop hook. MaxTTL keeps the sum from overflowing.
	moveTime := min(r.config.DrainTimeout, lease.MaxTTL) + min(r.config.HookTimeout, lease.MaxTTL)
	ctx, cancel := context.WithTimeout(r.keeping, lookupTimeout+moveTime)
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
		started.moved = m.Kind == kindOffer
		r.admitLocked(started, 0)
	} else {
		r.unreserveLocked(m.Key)
	}

	if acquireErr != nil || m.Kind == kindAssign {
		p.reply(m, kindEnd) // the peer's offer may still be open
	} else if started == nil {
		// The peer could run the key, so this replica is at fault, even if the hook returned ErrRefused.
		p.starts.fail(m.Key, p.now())
		p.starts.backOff(p.now())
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
