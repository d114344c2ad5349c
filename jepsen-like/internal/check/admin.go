package check

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// Admin operations make changes that would otherwise be violations: an eviction ends a lease early,
// and a retirement removes a key's record. The checkers use this file to find out whether a recorded
// request or a stored entry explains such a change. The history checker finds entries without a request.

// Upper limits for times and epochs.
const (
	ever     = time.Duration(math.MaxInt64)
	anyEpoch = uint64(math.MaxUint64)
)

// removal is the range of epochs [from, until) in which a record was removed.
type removal struct{ from, until uint64 }

func (r removal) contains(epoch uint64) bool { return epoch >= r.from && epoch < r.until }

// removalBefore returns the epochs, starting at from, at which a key can have been retired before
// it had the record later. If later is empty, there is no upper limit.
func removalBefore(from uint64, later lease.Record) removal {
	if later.Epoch == 0 {
		return removal{from, anyEpoch}
	}
	return removal{from, later.Epoch}
}

// retired reports whether an operation of one of kinds, called by the given time, may have retired
// the key at one of the epochs.
func (g *grants) retired(epochs removal, by time.Duration, kinds ...history.Kind) bool {
	for _, op := range g.retires {
		within := !changed(op) || epochs.contains(op.Record.Epoch) // without a response, any epoch is possible
		if within && op.Call <= by && slices.Contains(kinds, op.Kind) {
			return true
		}
	}
	return slices.Contains(kinds, history.Retire) && slices.ContainsFunc(g.retiredAt, epochs.contains)
}

// anyRetire lists the operations that can retire a key without a floor.
var anyRetire = []history.Kind{history.Retire, history.RetireWithFloor}

// evictedImmediately reports whether an immediate eviction of epoch was requested by the given time. The
// holder learns of it on its next call. Until then, local views can overlap, and only the fencing
// token protects the resource.
func (g *grants) evictedImmediately(epoch uint64, by time.Duration) bool {
	return slices.ContainsFunc(g.evictions[epoch], func(op history.Op) bool {
		return op.Kind == history.EvictNow && op.Call <= by
	})
}

// addRetirements collects the key's retirements from the stored history.
func (g *grants) addRetirements(s *subject, key string) {
	for _, e := range s.stored[key] {
		if e.Op == lease.OpRetire {
			g.retiredAt = append(g.retiredAt, e.Epoch)
		}
	}
}

// basesOf returns the possible base epochs, sorted: 0, and those at which any key was retired. The
// first grant of a key without a record has the epoch that follows a base epoch.
func basesOf(run history.Run) []uint64 {
	bases := map[uint64]bool{0: true}
	for _, op := range run.Ops {
		if op.Kind.Op() == lease.OpRetire && changed(op) {
			bases[op.Record.Epoch] = true
		}
	}
	for _, e := range run.Stored {
		if e.Op == lease.OpRetire {
			bases[e.Epoch] = true
		}
	}
	for _, w := range run.Watched {
		if w.Event == lease.Retired.String() {
			bases[w.Epoch] = true
		}
	}
	return slices.Sorted(maps.Keys(bases))
}

// begins reports whether a key without a record can start at epoch, if its previous epoch was
// least.
func (s *subject) begins(epoch, least uint64) bool {
	_, known := slices.BinarySearch(s.bases, epoch-1)
	return known && epoch > least
}

// beginning returns the highest epoch in (least, next] at which a key without a record can start,
// or 0.
func (s *subject) beginning(next, least uint64) uint64 {
	at, _ := slices.BinarySearch(s.bases, next)
	if at == 0 || s.bases[at-1] < least {
		return 0
	}
	return s.bases[at-1] + 1
}

// checkAdminResults finds admin responses for holders' keys that match no event of a fully observed grant. No
// other checker covers these responses.
func checkAdminResults(s *subject, result *checkResult) {
	states := watchedStates(s)
	for _, op := range s.run.Ops {
		if !s.fullyRecorded(op.Key) && hasFreshRecord(op) && states.lacks(op.Record) {
			text := "an admin operation returned a state that no watcher received: " + model.Describe(op)
			result.violation(opViolation(text, op))
		}
	}
}
