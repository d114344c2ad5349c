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

// held is a grant that a holder reported in a local view or a write.
type held struct {
	holder string
	epoch  uint64
}

func (h held) compare(other held) int {
	return cmp.Or(cmp.Compare(h.epoch, other.epoch), cmp.Compare(h.holder, other.holder))
}

// heldByKey returns each key's reported grants, with the time of first use.
func heldByKey(run history.Run) map[string]map[held]time.Duration {
	byKey := map[string]map[held]time.Duration{}
	note := func(key string, h held, at time.Duration) {
		if byKey[key] == nil {
			byKey[key] = map[held]time.Duration{}
		}
		if first, known := byKey[key][h]; !known || at < first {
			byKey[key][h] = at
		}
	}
	for _, view := range run.LocalViews {
		note(view.Key, held{view.Holder, view.Epoch}, view.From)
	}
	for _, w := range run.Writes {
		note(w.Key, held{w.Holder, w.Token}, w.At)
	}
	return byKey
}

// missingGrants finds reported grants that are missing from the stored history. Once the history reaches
// its retention limit, grants older than its first entry are exempt.
func (h historyChecker) missingGrants(had map[held]time.Duration) {
	owners := map[uint64]string{}
	var oldest, retired uint64
	for _, e := range h.entries {
		if e.Op == lease.OpRetire { // a retirement preserves only the last grant
			retired = e.Epoch
			owners[e.Epoch] = e.Owner
		}
		if e.Op != lease.OpAcquire {
			continue
		}
		owners[e.Epoch] = e.Owner
		if oldest == 0 || e.Epoch < oldest {
			oldest = e.Epoch
		}
	}

	if len(owners) < h.subject.options.RetainedGrants {
		oldest = 0
	}
	for _, g := range slices.SortedFunc(maps.Keys(had), held.compare) {
		trimmed := g.epoch < oldest
		removedByRetirement := g.epoch < retired && owners[g.epoch] == ""
		if trimmed || removedByRetirement {
			continue
		}
		owner, stored := owners[g.epoch]
		switch {
		case !stored:
			h.heldWrongly(had[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has no such grant", g.holder, g.epoch))
		case owner != g.holder:
			h.heldWrongly(had[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has a grant to %q", g.holder, g.epoch, owner))
		}
	}
}

func (h historyChecker) heldWrongly(at time.Duration, text string) {
	h.violation(Violation{Key: h.key, From: at, Until: at, Text: text})
}
