package ondemand

import (
	"slices"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
)

// When a replica has too many keys, it offers some to other replicas. This file chooses the keys whose move disturbs
// their users least. The [keystate.Cost] of a move is one of these, from lowest to highest:
//
//	Free, Delays                      "cheap": the move at most delays requests
//	Waits, CutsStreams, CutsRequests  "costly": the move may have to cut long requests or streams

// cheapestKeysLocked chooses up to n eligible keys to offer, the lowest cost first. It chooses none if n is 0 or less.
func (p *placer[T]) cheapestKeysLocked(n int, eligible func(*activation[T]) bool) (cheap, costly []*activation[T]) {
	r := p.replica
	now := p.now()
	found := candidates[T]{maxCost: keystate.CutsRequests}
	for key, a := range r.keys.byKey {
		if free := found.byCost[keystate.Free]; len(free) >= n { // no other key could be cheaper
			return free, nil
		}
		// In a drain, a key can wait long for its callers. A peer should use that time to prepare it.
		needsSuccessor := r.draining() && a.life.Moving() && !a.offered
		if !(a.movableLocked() || needsSuccessor) || p.offers.has(key) || !eligible(a) {
			continue
		}

		cost := a.life.Cost(now, r.config.DrainTimeout)
		recentlyDeclined := now < a.restUntil && !r.draining() && r.mode != ModeEvacuating
		if recentlyDeclined {
			// Another replica has just declined this key, so it cannot be offered for a while. Waiting for it is
			// better than cutting the requests of a costlier key in its place.
			found.excludeAbove(cost)
		} else {
			found.add(a, cost)
		}
	}
	return found.cheapest(max(0, n))
}

// candidates groups keys by the cost of moving them.
type candidates[T any] struct {
	byCost  [keystate.Costs][]*activation[T]
	maxCost keystate.Cost // keys that cost more are not chosen
}

func (c *candidates[T]) add(a *activation[T], cost keystate.Cost) {
	c.byCost[cost] = append(c.byCost[cost], a)
}

// excludeAbove excludes the keys that cost more than limit, but never the cheap ones.
func (c *candidates[T]) excludeAbove(limit keystate.Cost) {
	limit = max(limit, keystate.Delays)
	c.maxCost = min(c.maxCost, limit)
}

// cheapest returns the n keys with the lowest costs, or all allowed keys if there are fewer.
func (c *candidates[T]) cheapest(n int) (cheap, costly []*activation[T]) {
	allowed := slices.Concat(c.byCost[:c.maxCost+1]...) // sorted by cost, so the cheap keys come first
	chosen := firstN(allowed, n)
	cheapCount := len(c.byCost[keystate.Free]) + len(c.byCost[keystate.Delays])
	cheap = firstN(chosen, cheapCount)
	costly = chosen[len(cheap):]
	return cheap, costly
}

// firstN returns the first n elements of s, or all if there are fewer.
func firstN[E any](s []E, n int) []E { return s[:min(n, len(s))] }
