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

// These are above every real time and epoch. As an upper limit, each means "no limit".
const (
	endOfTime = time.Duration(math.MaxInt64)
	anyEpoch  = uint64(math.MaxUint64)
)

// epochRange is the epochs from from up to, but not including, until.
type epochRange struct{ from, until uint64 }

func (r epochRange) contains(epoch uint64) bool { return epoch >= r.from && epoch < r.until }

// epochsBetween returns the epochs at which a key can have been retired between two observations. If it was seen at
// epoch 3 and later at 6, those are 3 to 5. If it later had no record (epoch 0), there is no upper limit.
func epochsBetween(from uint64, later lease.Record) epochRange {
	if later.Epoch == 0 {
		return epochRange{from, anyEpoch}
	}
	return epochRange{from, later.Epoch}
}

// mayBeRetired reports whether an operation of one of kinds, called by the given time, may have retired
// the key at one of the epochs.
//
// g.retires has the key's retire requests that succeeded or got no response.
func (g *grants) mayBeRetired(epochs epochRange, by time.Duration, kinds ...history.Kind) bool {
	for _, op := range g.retires {
		within := !isAckedChange(op) || epochs.contains(op.Record.Epoch) // without a response, any epoch is possible
		if within && op.Call <= by && slices.Contains(kinds, op.Kind) {
			return true
		}
	}

	// The stored history also lists retirements, but not their kind. So they count only as plain ones.
	return slices.Contains(kinds, history.Retire) && slices.ContainsFunc(g.storedRetirements, epochs.contains)
}

// mayBeRetiredSince reports whether the key may have been retired at epoch or a later one, by the given time.
func (g *grants) mayBeRetiredSince(epoch uint64, by time.Duration) bool {
	return g.mayBeRetired(epochRange{epoch, anyEpoch}, by, anyRetire...)
}

// mayBeRetiredIn reports whether the key may ever have been retired at one of epochs.
func (g *grants) mayBeRetiredIn(epochs epochRange) bool {
	return g.mayBeRetired(epochs, endOfTime, anyRetire...)
}

// anyRetire lists both kinds of retirement. Only RetireWithFloor can delete a record with a "floor", the epoch up to
// which an owner has declared the key's data erased.
var anyRetire = []history.Kind{history.Retire, history.RetireWithFloor}

// evictedImmediately reports whether an immediate eviction of epoch was requested by the given time. That frees the key
// before its holder knows, so two holders may then both consider themselves the owner without a violation.
func (g *grants) evictedImmediately(epoch uint64, by time.Duration) bool {
	return slices.ContainsFunc(g.evictions[epoch], func(op history.Op) bool {
		return op.Kind == history.EvictNow && op.Call <= by
	})
}

// addRetirements collects the key's retirements from the stored history.
func (g *grants) addRetirements(s *subject, key string) {
	for _, e := range s.stored[key] {
		if e.Op == lease.OpRetire {
			g.storedRetirements = append(g.storedRetirements, e.Epoch)
		}
	}
}

// basesOf returns the possible base epochs, sorted: 0, and those at which any key was retired. The
// first grant of a key without a record has the epoch that follows a base epoch.
func basesOf(run history.Run) []uint64 {
	bases := map[uint64]bool{0: true}
	for _, op := range run.Ops {
		if op.Kind.Op() == lease.OpRetire && isAckedChange(op) {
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

// mayStartAt reports whether a key without a record can start at epoch, after a retirement at retiredEpoch.
func (s *subject) mayStartAt(epoch, retiredEpoch uint64) bool {
	_, known := slices.BinarySearch(s.bases, epoch-1)
	return known && epoch > retiredEpoch
}

// highestStart returns the highest epoch at which a key without a record can start, above retiredEpoch and at
// most limit, or 0 if there is none. For example, with the bases 0, 3 and 8, and a limit of 6, that is 4.
func (s *subject) highestStart(limit, retiredEpoch uint64) uint64 {
	basesBelow, _ := slices.BinarySearch(s.bases, limit)
	if basesBelow == 0 || s.bases[basesBelow-1] < retiredEpoch {
		return 0
	}
	return s.bases[basesBelow-1] + 1
}

// checkAdminResults checks the responses to admin operations on holders' keys. The linearizability checker skips those
// keys, because holders' requests are not recorded. Watchers serve as the reference instead: if one received all events
// of a grant, the record in such a response must match one of those events.
func checkAdminResults(s *subject, result *checkResult) {
	states := watchedStates(s)
	for _, op := range s.run.Ops {
		if !s.fullyRecorded(op.Key) && hasFreshRecord(op) && states.rulesOut(op.Record) {
			text := "an admin operation returned a state that no watcher received: " + model.Describe(op)
			result.violation(opViolation(text, op))
		}
	}
}
