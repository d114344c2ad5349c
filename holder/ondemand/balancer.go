package ondemand

import (
	"slices"
	"time"
)

// settleTime is how long an imbalance must last, so that replicas that start together cause one rebalance.
const settleTime = 3 * time.Second

// balancer offers keys to peers while this replica has more than its share. The [placer] calls it at every tick.
//
// It compares this replica with the peer that has the fewest keys. With a mean of 100 keys per replica, balancing
// starts when this one has had over 15 more than that peer for settleTime (startsBalancing). It continues until the
// difference is down to 5 (continuesBalancing).
//
// The balancer also "evacuates" a replica that is unreachable or in [ModeEvacuating]: it then offers all keys, at
// the same pace. The replica's mutex guards the balancer.
type balancer[T any] struct {
	replica *Replica[T]
	placer  *placer[T]
	// dueAt is when the present imbalance will have lasted for settleTime, or 0 if there is none.
	dueAt time.Duration
}

// tickLocked offers the keys that should move in one placeInterval.
func (b *balancer[T]) tickLocked() {
	p := b.placer
	// Include the peers whose latest starts have failed, because they need a key to show that they have recovered.
	loads := p.loadsWithSuspectsLocked()
	b.trackImbalanceLocked(loads)

	evacuating := p.reasonLocked() != ReasonBalance
	hasWork := b.isDueLocked() || evacuating
	if len(loads.peers) == 0 || !hasWork {
		return
	}

	// Two limits apply: the moves per tick, and the keys that are stopping at once, since those are unavailable.
	// Earlier offers that still await a response count against both.
	freeStopSlots := maxKeyOperations - b.replica.keys.stopping
	maxOffers := min(loads.pace(), freeStopSlots) - p.offers.unclaimed

	// A cheap key has at most short requests, which a move only delays. A costly key has long ones, such as WebSockets,
	// which a move may disconnect. Those clients all reconnect at once, so fewer such keys move per tick.
	cheap, costly := p.cheapestKeysLocked(maxOffers)
	costly = firstN(costly, loads.cuttingPace())

	for i, a := range slices.Concat(cheap, costly) {
		loads = p.loadsWithSuspectsLocked() // each offer changes them
		isCheap := i < len(cheap)
		switch {
		case evacuating:
			p.offerLocked(a, loads.least().name, noLimit)
		case loads.startsBalancing() || (isCheap && loads.continuesBalancing()):
			// Only a large imbalance justifies cutting the callers of a costly key.
			p.offerLocked(a, loads.least().name, loads.share()) // the peer declines if it already has its share
		}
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
	return lasted && b.replica.mode == ModeNormal && !b.replica.config.NoBalance
}

// loadsLocked returns the key counts as they will be if all open offers succeed. It leaves out the
// suspect peers, whose latest starts have failed; see [failureRecord].
func (p *placer[T]) loadsLocked() loads {
	trusted, _ := p.peers.available(p.now())
	return loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: trusted}
}

// loadsWithSuspectsLocked is like loadsLocked, but includes the suspect peers. A peer stays suspect until a key
// succeeds on it, so balancing uses these loads to give it that chance.
func (p *placer[T]) loadsWithSuspectsLocked() loads {
	trusted, suspect := p.peers.available(p.now())
	return loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: append(trusted, suspect...)}
}
