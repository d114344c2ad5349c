package ondemand

import (
	"slices"
	"time"
)

// settleTime is how long an imbalance must last, so that replicas that start together cause one rebalance.
const settleTime = 3 * time.Second

// balancer offers keys to peers while this replica has more than its share.
// The [placer] calls it at every tick. The replica's mutex guards it.
//
// It compares this replica with the peer that has the fewest keys. There are two thresholds, so that a few new keys do
// not start it again. With a mean of 100 keys per replica:
//
//   - Balancing starts when this replica has had over 15 more keys than that peer for settleTime (startsBalancing).
//   - It continues until the difference is down to 5 (continuesBalancing).
type balancer[T any] struct {
	replica *Replica[T]
	placer  *placer[T]
	// dueAt is when the present imbalance will have lasted for settleTime, or 0 if there is none.
	dueAt time.Duration
}

// tickLocked offers the keys that should move in one placeInterval.
func (b *balancer[T]) tickLocked() {
	p := b.placer
	current := p.loadsWithSuspectsLocked() // the key counts of this replica and its peers
	equals := p.preference.amongEqualsLocked(current)
	if len(b.replica.keys.byKey) == b.replica.listed.reservedCount { // all its keys are listed
		current = equals
	}
	b.trackImbalanceLocked(current)

	if len(current.peers) == 0 || !b.isDueLocked() {
		return
	}

	// A cheap key has at most short requests, which a move only delays. A costly key has long ones, such as WebSockets,
	// which a move may disconnect. Those clients all reconnect at once, so fewer such keys move per tick.
	mayMove := func(a *activation[T]) bool {
		stays := a.pinned && b.replica.mode == ModeNormal
		return !stays && (len(equals.peers) > 0 || !b.replica.listed.has(a.key))
	}
	cheap, costly := p.cheapestKeysLocked(b.maxOffersLocked(current), mayMove)
	costly = firstN(costly, current.cuttingPace())

	for i, a := range slices.Concat(cheap, costly) {
		isCheap := i < len(cheap)
		b.offerIfWorthMovingLocked(a, isCheap)
	}
}

// maxOffersLocked returns how many keys this tick may offer. Two limits apply: the moves per tick (pace), and the keys
// that are stopping at once, since those are unavailable. Offers that no peer has claimed yet count against both.
func (b *balancer[T]) maxOffersLocked(current loads) int {
	freeStopSlots := maxKeyOperations - b.replica.keys.stopping()
	return min(current.pace(), freeStopSlots) - b.placer.offers.awaitingClaim()
}

// offerIfWorthMovingLocked offers a key to the peer with the fewest, which declines if it already has its share. A
// small imbalance justifies moving a cheap key, but only a large one justifies moving a costly key.
func (b *balancer[T]) offerIfWorthMovingLocked(a *activation[T], isCheap bool) {
	current := b.placer.loadsWithSuspectsLocked() // each offer changes them
	if b.replica.listed.has(a.key) {
		current = b.placer.preference.amongEqualsLocked(current)
	}
	if current.startsBalancing() || (isCheap && current.continuesBalancing()) {
		b.placer.offerLocked(a, current.least().name, current.share())
	}
}

// trackImbalanceLocked updates dueAt for the current loads.
func (b *balancer[T]) trackImbalanceLocked(l loads) {
	switch {
	case !l.continuesBalancing(): // the replicas are balanced
		b.dueAt = 0
	case b.placer.now() < b.dueAt && !l.startsBalancing(): // the imbalance has shrunk before settleTime was over
		b.dueAt = 0
	case b.dueAt == 0 && l.startsBalancing(): // a new imbalance
		b.dueAt = b.placer.now() + settleTime
	}
}

// isDueLocked reports whether an imbalance has lasted, and this replica may correct it.
func (b *balancer[T]) isDueLocked() bool {
	lasted := b.dueAt != 0 && b.placer.now() >= b.dueAt
	gives := b.replica.mode == ModeNormal || b.replica.mode == ModeOffloading
	return lasted && gives && !b.replica.config.NoBalance
}

// loadsLocked returns the key counts as they will be if all open offers succeed. It leaves out the suspect peers.
func (p *placer[T]) loadsLocked() loads {
	trusted, _ := p.peers.available(p.now(), p.replica.mode)
	return loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: trusted}
}

// loadsWithSuspectsLocked is like loadsLocked, but includes the suspect peers. A peer stays suspect until a key
// succeeds on it, so balancing uses these loads to give it that chance.
func (p *placer[T]) loadsWithSuspectsLocked() loads {
	trusted, suspect := p.peers.available(p.now(), p.replica.mode)
	l := loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: append(trusted, suspect...)}
	if p.replica.mode == ModeOffloading { // others may be offloading too, and need the same room
		for _, other := range p.peers {
			if !other.Accepting && other.Keys >= l.own {
				l.rivals = append(l.rivals, load{name: other.Name, keys: other.Keys})
			}
		}
	}
	return l
}
