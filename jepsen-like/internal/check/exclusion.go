package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// exclusion finds overlapping local views of different grants or holders. Adjacent views do not
// overlap.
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
		s.overlaps(views, result)
		for i, next := range views[1:] {
			if next.Holder != views[i].Holder {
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

// overlaps scans a key's local views by start time, tracking the latest end per grant.
func (s *subject) overlaps(views []history.LocalView, result *checkResult) {
	longest := map[heldGrant]history.LocalView{}
	reported := map[[2]heldGrant]bool{}
	for _, view := range views {
		mine := heldGrant{view.Holder, view.Epoch}
		for _, other := range slices.SortedFunc(maps.Keys(longest), heldGrant.compare) {
			before := longest[other]
			if before.Until <= view.From {
				delete(longest, other) // no later local view begins earlier
				continue
			}
			if other == mine || reported[[2]heldGrant{other, mine}] {
				continue
			}
			older := min(before.Epoch, view.Epoch)
			if before.Epoch != view.Epoch && s.grants[view.Key].evictedImmediately(older, view.From) {
				continue // the evicted holder may not know yet
			}

			reported[[2]heldGrant{other, mine}] = true
			reported[[2]heldGrant{mine, other}] = true
			until := min(before.Until, view.Until)
			result.violation(Violation{
				Key:   view.Key,
				From:  view.From,
				Until: until,
				Text: fmt.Sprintf(
					"two holders overlap for %v: %q with epoch %d (%v to %v) and %q with epoch %d (%v to %v)",
					brief(until-view.From), before.Holder, before.Epoch, brief(before.From), brief(before.Until),
					view.Holder, view.Epoch, brief(view.From), brief(view.Until)),
			})
		}
		if before, known := longest[mine]; !known || before.Until < view.Until {
			longest[mine] = view
		}
	}
}
