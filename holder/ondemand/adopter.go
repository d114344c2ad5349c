package ondemand

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/lease"
)

// To adopt a key is to acquire and start it because a peer has asked for that. messages.go has the protocol.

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
	if !p.acceptingLocked() || ad.replica.keys.reserved[m.Key] != nil {
		return true
	}
	// After several failed starts, either this replica or the keys are at fault. An offered key settles that, because
	// it is running on a peer. An assigned key may itself be broken, so decline it.
	if p.startFailures.suspect() && m.Kind == kindAssign {
		return true
	}
	if !isForBalance(m) { // the key has to go somewhere, as in a drain
		return false
	}
	// m.Limit is this replica's fair share of the keys.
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
		if m.Kind == kindAssign {
			ad.adoptAssignment(ctx, m)
		} else {
			ad.adoptOffer(ctx, m)
		}
	})
}

// cancelLocked stops waiting for the key of m, if it was to come from the sender.
func (ad *adopter[T]) cancelLocked(m group.Message) {
	if current := ad.adoptions[m.Key]; current.from == m.Peer {
		current.cancel()
	}
}

// adoptAssignment acquires and starts a free key, and then tells the peer to stop waiting, whatever the result.
func (ad *adopter[T]) adoptAssignment(ctx context.Context, m group.Message) {
	r := ad.replica
	var started *activation[T]
	l, err := r.holder.Acquire(ctx, m.Key, r.keyAttributes)
	if err == nil {
		started = ad.start(l)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if started != nil {
		ad.completeLocked(started)
	} else {
		ad.abortLocked(m.Key)
	}
	ad.placer.reply(m, kindEnd)
}

// adoptOffer takes over a key that runs on a peer. Once the lease is granted, the peer needs no reply: it closed its
// offer when it released the key.
func (ad *adopter[T]) adoptOffer(ctx context.Context, m group.Message) {
	r, p := ad.replica, ad.placer
	l, err := ad.claimAndAwait(ctx, m)
	if err != nil {
		ad.withdrawClaim(m.Key)
		return
	}
	started := ad.start(l)

	r.mu.Lock()
	defer r.mu.Unlock()
	if started == nil {
		ad.abortLocked(m.Key)
		// The peer could run the key, so this replica is at fault, even if the hook returned ErrRefused.
		p.startFailures.fail(m.Key, p.now())
		p.startFailures.backOff(p.now())
		return
	}
	started.ranOnPeer = true
	ad.completeLocked(started)
}

// claimAndAwait waits for an offered key. Once it is in the store's queue, it sends the claim, on which the peer
// releases the key.
func (ad *adopter[T]) claimAndAwait(ctx context.Context, m group.Message) (*holder.Lease, error) {
	claim := sync.OnceFunc(func() { ad.placer.reply(m, kindClaim) })
	claimWhenQueued := holder.WithWaitObserver(func(lease.HeldError) { claim() })
	return ad.replica.holder.Await(ctx, m.Key, ad.replica.keyAttributes, claimWhenQueued)
}

// withdrawClaim ends the adoption of an offered key that was not granted.
func (ad *adopter[T]) withdrawClaim(key string) {
	ad.replica.mu.Lock()
	defer ad.replica.mu.Unlock()
	owner := ad.adoptions[key].from // may have changed since the first offer
	ad.abortLocked(key)
	ad.placer.group.Send(group.Message{Peer: owner, Kind: kindEnd, Key: key})
}

func (ad *adopter[T]) completeLocked(a *activation[T]) {
	delete(ad.adoptions, a.lease.Key())
	ad.replica.beginServingLocked(a, 0) // no callers are waiting for it
}

func (ad *adopter[T]) abortLocked(key string) {
	delete(ad.adoptions, key)
	ad.replica.unreserveLocked(key)
}

// start runs the start hook, and returns nil if that fails.
func (ad *adopter[T]) start(l *holder.Lease) *activation[T] {
	ad.addStarting(1)
	started, _ := ad.replica.activate(l) // logs its error
	ad.addStarting(-1)
	return started
}

func (ad *adopter[T]) addStarting(n int) {
	ad.replica.mu.Lock()
	defer ad.replica.mu.Unlock()
	ad.starting += n
}
