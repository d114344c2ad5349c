package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// reportedGrant is a grant that a holder has used: it has reported that it held that epoch (a "local view"), or that it
// wrote under it.
type reportedGrant struct {
	holder string
	epoch  uint64
}

func (h reportedGrant) compare(other reportedGrant) int {
	return cmp.Or(cmp.Compare(h.epoch, other.epoch), cmp.Compare(h.holder, other.holder))
}

// reportedGrantsByKey returns each key's reported grants, with the time of first use.
func reportedGrantsByKey(run history.Run) map[string]map[reportedGrant]time.Duration {
	byKey := map[string]map[reportedGrant]time.Duration{}
	note := func(key string, h reportedGrant, at time.Duration) {
		if byKey[key] == nil {
			byKey[key] = map[reportedGrant]time.Duration{}
		}
		if first, known := byKey[key][h]; !known || at < first {
			byKey[key][h] = at
		}
	}
	for _, view := range run.LocalViews {
		note(view.Key, reportedGrant{view.Holder, view.Epoch}, view.From)
	}
	for _, w := range run.Writes {
		note(w.Key, reportedGrant{w.Holder, w.Token}, w.At)
	}
	return byKey
}

// missingGrants checks that h.entries, the stored history of one key, has each grant that a holder reported.
//
// A grant may be missing only if the cluster has deleted it. If the history is at its size limit and begins at epoch 5,
// epochs 1 to 4 were trimmed. If the key's record was deleted ("retired") at epoch 5, those epochs went with it.
func (h historyChecker) missingGrants(firstUse map[reportedGrant]time.Duration) {
	owners := map[uint64]string{} // of the stored grants, by epoch
	var oldestRetained uint64     // the lowest epoch that has an acquire entry
	var retiredEpoch uint64       // the epoch at which the key was last retired
	for _, e := range h.entries {
		if e.Op == lease.OpRetire { // its entry names the last grant before it
			retiredEpoch = e.Epoch
			owners[e.Epoch] = e.Owner
		}
		if e.Op != lease.OpAcquire {
			continue
		}
		owners[e.Epoch] = e.Owner
		if oldestRetained == 0 || e.Epoch < oldestRetained {
			oldestRetained = e.Epoch
		}
	}

	if len(owners) < h.subject.options.RetainedGrants {
		oldestRetained = 0 // the limit was not reached, so nothing was trimmed
	}
	for _, g := range slices.SortedFunc(maps.Keys(firstUse), reportedGrant.compare) {
		trimmed := g.epoch < oldestRetained
		removedByRetirement := g.epoch < retiredEpoch && owners[g.epoch] == ""
		if trimmed || removedByRetirement {
			continue
		}
		owner, stored := owners[g.epoch]
		switch {
		case !stored:
			h.reportAt(firstUse[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has no such grant", g.holder, g.epoch))
		case owner != g.holder:
			h.reportAt(firstUse[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has a grant to %q", g.holder, g.epoch, owner))
		}
	}
}

func (h historyChecker) reportAt(at time.Duration, text string) {
	h.violation(Violation{Key: h.key, From: at, Until: at, Text: text})
}
