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

// storedGrants is what the stored history of one key says about its grants.
type storedGrants struct {
	owners       map[uint64]string // by epoch
	oldestEpoch  uint64            // the lowest epoch that has an acquire entry
	retiredEpoch uint64            // the epoch at which the key's record was last deleted ("retired")
	isFull       bool              // the history is at its size limit, so older grants may have been trimmed
}

func (h historyChecker) storedGrants() storedGrants {
	s := storedGrants{owners: map[uint64]string{}}
	for _, e := range h.entries {
		switch e.Op {
		case lease.OpRetire: // its entry names the last grant before it
			s.owners[e.Epoch] = e.Owner
			s.retiredEpoch = e.Epoch
		case lease.OpAcquire:
			s.owners[e.Epoch] = e.Owner
			if s.oldestEpoch == 0 || e.Epoch < s.oldestEpoch {
				s.oldestEpoch = e.Epoch
			}
		}
	}
	s.isFull = len(s.owners) >= h.subject.options.RetainedGrants
	return s
}

// mayBeDeleted reports whether the cluster may have deleted the grant of epoch. If the history is full and begins at
// epoch 5, epochs 1 to 4 were trimmed. If the key was retired at epoch 5, they went with its record.
func (s storedGrants) mayBeDeleted(epoch uint64) bool {
	trimmed := s.isFull && epoch < s.oldestEpoch
	removedByRetirement := epoch < s.retiredEpoch && s.owners[epoch] == ""
	return trimmed || removedByRetirement
}

// findMissingGrants checks that the stored history of one key has each grant that a holder reported.
func (h historyChecker) findMissingGrants(firstUse map[reportedGrant]time.Duration) {
	grants := h.storedGrants()
	for _, g := range slices.SortedFunc(maps.Keys(firstUse), reportedGrant.compare) {
		if grants.mayBeDeleted(g.epoch) {
			continue
		}
		owner, stored := grants.owners[g.epoch]
		switch {
		case !stored:
			h.reportAt(firstUse[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has no such grant", g.holder, g.epoch))
		case owner != g.holder:
			h.reportAt(firstUse[g],
				fmt.Sprintf("%q held epoch %d, but the stored history has a grant to %q; "+
					"a workload whose reports name the key must acquire it as the owner $LEASENODE_HOLDER",
					g.holder, g.epoch, owner))
		}
	}
}

func (h historyChecker) reportAt(at time.Duration, text string) {
	h.violation(Violation{Key: h.key, From: at, Until: at, Text: text})
}
