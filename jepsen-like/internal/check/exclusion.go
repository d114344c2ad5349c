package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// exclusion checks that no two holders believed at the same time that they owned a key.
//
// A local view is a period in which a holder considered its lease valid. Two views of a key must not overlap, unless
// they have the same holder and epoch. One view may begin at the instant at which another ends.
func exclusion(s *subject, result *checkResult) {
	byKey := map[string][]history.LocalView{}
	for _, view := range s.run.LocalViews {
		if view.Until > view.From {
			byKey[view.Key] = append(byKey[view.Key], view)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		views := byKey[key]
		slices.SortStableFunc(views, func(a, b history.LocalView) int { return cmp.Compare(a.From, b.From) })
		s.findOverlaps(views, result)

		// Examined counts the chances of finding a violation, which here are the changes of holder.
		for i := 1; i < len(views); i++ {
			if views[i].Holder != views[i-1].Holder {
				result.Examined++
			}
		}
	}
	result.note("%d local views", len(s.run.LocalViews))
}

// heldGrant identifies the grant of a local view.
type heldGrant struct {
	holder string
	epoch  uint64
}

func (c heldGrant) compare(other heldGrant) int {
	return cmp.Or(cmp.Compare(c.epoch, other.epoch), cmp.Compare(c.holder, other.holder))
}

// findOverlaps reports each pair of grants whose views overlap, once. views must be those of one key, sorted by
// their start. Each is compared with the earlier views that have not ended when it starts.
func (s *subject) findOverlaps(views []history.LocalView, result *checkResult) {
	lastEnding := map[heldGrant]history.LocalView{} // of each grant's views so far, the one that ends last
	reported := map[[2]heldGrant]bool{}
	for _, view := range views {
		current := heldGrant{view.Holder, view.Epoch}
		for _, other := range slices.SortedFunc(maps.Keys(lastEnding), heldGrant.compare) {
			before := lastEnding[other]
			if before.Until <= view.From {
				delete(lastEnding, other) // it cannot overlap the remaining views either
				continue
			}
			if other == current || reported[[2]heldGrant{other, current}] {
				continue
			}
			if s.evictionExplains(before, view) {
				continue
			}
			reported[[2]heldGrant{other, current}] = true
			reported[[2]heldGrant{current, other}] = true
			result.violation(overlapViolation(before, view))
		}
		if before, known := lastEnding[current]; !known || before.Until < view.Until {
			lastEnding[current] = view
		}
	}
}

// evictionExplains reports whether two views overlap because the older grant was evicted immediately. That frees the
// key before its holder knows, so the overlap is expected.
func (s *subject) evictionExplains(before, view history.LocalView) bool {
	olderEpoch := min(before.Epoch, view.Epoch)
	return before.Epoch != view.Epoch && s.grants[view.Key].evictedImmediately(olderEpoch, view.From)
}

// overlapViolation describes a view that starts while an earlier one still lasts.
func overlapViolation(before, view history.LocalView) Violation {
	until := min(before.Until, view.Until)
	return Violation{
		Key:   view.Key,
		From:  view.From,
		Until: until,
		Text: fmt.Sprintf(
			"two holders overlap for %v: %q with epoch %d (%v to %v) and %q with epoch %d (%v to %v)",
			brief(until-view.From), before.Holder, before.Epoch, brief(before.From), brief(before.Until),
			view.Holder, view.Epoch, brief(view.From), brief(view.Until)),
	}
}
