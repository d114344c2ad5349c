package ondemand

import (
	"slices"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// cheapestKeysLocked chooses up to n keys to offer, in the order of their [handover.Cost]. Moving a cheap key at most
// delays its callers, while moving a costly one may cut them. It chooses none if n is 0 or less.
func (p *placer[T]) cheapestKeysLocked(n int) (cheap, costly []*activation[T]) {
	r := p.replica
	now := p.now()
	found := candidates[T]{maxCost: handover.CutsRequests}
	for key, a := range r.keys.active {
		if free := found.byCost[handover.Free]; len(free) >= n { // no other key could be cheaper
			return free, nil
		}
		if !a.movableLocked() || p.offers.has(key) {
			continue
		}

		cost := a.usage.Cost(now, r.config.DrainTimeout)
		recentlyDeclined := now < a.move.restUntil && !r.draining()
		if recentlyDeclined {
			// Waiting until this key can be offered again is better than cutting the callers of a costlier one.
			found.excludeAbove(cost)
		} else {
			found.add(a, cost)
		}
	}
	return found.cheapest(max(0, n))
}

// candidates groups keys by the cost of moving them.
type candidates[T any] struct {
	byCost  [handover.Costs][]*activation[T]
	maxCost handover.Cost // keys that cost more are not chosen
}

func (c *candidates[T]) add(a *activation[T], cost handover.Cost) {
	c.byCost[cost] = append(c.byCost[cost], a)
}

// excludeAbove excludes the keys that cost more than limit, but never the cheap ones.
func (c *candidates[T]) excludeAbove(limit handover.Cost) {
	limit = max(limit, handover.Delays)
	c.maxCost = min(c.maxCost, limit)
}

// cheapest returns up to n keys in all.
func (c *candidates[T]) cheapest(n int) (cheap, costly []*activation[T]) {
	chosen := firstN(slices.Concat(c.byCost[:c.maxCost+1]...), n)
	cheap = firstN(chosen, len(c.byCost[handover.Free])+len(c.byCost[handover.Delays]))
	return cheap, chosen[len(cheap):]
}

// firstN returns the first n elements of s, or all if there are fewer.
func firstN[E any](s []E, n int) []E { return s[:min(n, len(s))] }
