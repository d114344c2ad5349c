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
func exclusion(s *subject, f *checkResult) {
	byKey := map[string][]history.LocalView{}
	for _, b := range s.run.LocalViews {
		if b.Until > b.From {
			byKey[b.Key] = append(byKey[b.Key], b)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		views := byKey[key]
		slices.SortStableFunc(views, func(a, b history.LocalView) int { return cmp.Compare(a.From, b.From) })
		s.overlaps(views, f)
		for i, next := range views[1:] {
			if next.Holder != views[i].Holder {
				f.Examined++
			}
		}
	}
	f.note("%d local views", len(s.run.LocalViews))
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
func (s *subject) overlaps(views []history.LocalView, f *checkResult) {
	longest := map[heldGrant]history.LocalView{}
	reported := map[[2]heldGrant]bool{}
	for _, b := range views {
		mine := heldGrant{b.Holder, b.Epoch}
		for _, other := range slices.SortedFunc(maps.Keys(longest), heldGrant.compare) {
			before := longest[other]
			if before.Until <= b.From {
				delete(longest, other) // no later local view begins earlier
				continue
			}
			older := min(before.Epoch, b.Epoch)
			if other == mine || reported[[2]heldGrant{other, mine}] || before.Epoch != b.Epoch && s.grants[b.Key].evictedImmediately(older, b.From) {
				continue
			}
			reported[[2]heldGrant{other, mine}], reported[[2]heldGrant{mine, other}] = true, true
			until := min(before.Until, b.Until)
			f.violation(Violation{
				Key: b.Key, From: b.From, Until: until,
				Text: fmt.Sprintf("two holders overlap for %v: %q with epoch %d (%v to %v) and %q with epoch %d (%v to %v)",
					brief(until-b.From), before.Holder, before.Epoch, brief(before.From), brief(before.Until), b.Holder, b.Epoch, brief(b.From), brief(b.Until)),
			})
		}
		if before, known := longest[mine]; !known || before.Until < b.Until {
			longest[mine] = b
		}
	}
}
