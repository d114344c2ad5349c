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

// What operators do is an excuse for some of what no owner could have done. Each excuse needs an
// operation that asked for it, or that the store tells of; one that nobody asked for is found by
// the check of the history.

// ever is later than all moments of a run, and anyEpoch than all epochs.
const (
	ever     = time.Duration(math.MaxInt64)
	anyEpoch = uint64(math.MaxUint64)
)

// removal is where a record was removed: after it had epoch from, and before it had until.
type removal struct{ from, until uint64 }

// retired reports whether the key may have been retired in l by an operation of these kinds that was
// asked for by then.
func (g *grants) retired(l removal, by time.Duration, kinds ...history.Kind) bool {
	for _, op := range g.retires {
		within := !changed(op) || op.Record.Epoch >= l.from && op.Record.Epoch < l.until
		if within && op.Call <= by && slices.Contains(kinds, op.Kind) {
			return true
		}
	}
	return slices.Contains(kinds, history.Retire) && slices.ContainsFunc(g.retiredAt, func(epoch uint64) bool { return epoch >= l.from && epoch < l.until })
}

// anyRetire are the kinds by which a key without a floor is retired.
var anyRetire = []history.Kind{history.Retire, history.RetireWithFloor}

// evictedAtOnce reports whether somebody had asked by then to end the lease of epoch at once. Its
// holder learns of it at its next call, so until then two can be certain, and only the token
// protects.
func (g *grants) evictedAtOnce(epoch uint64, by time.Duration) bool {
	return slices.ContainsFunc(g.evictions[epoch], func(op history.Op) bool { return op.Kind == history.EvictNow && op.Call <= by })
}

// operated gathers what operators did to the key, as far as the store tells.
func (g *grants) operated(s *subject, key string) {
	for _, e := range s.run.Stored {
		if e.Key == key && e.Op == lease.OpRetire {
			g.retiredAt = append(g.retiredAt, e.Epoch)
		}
	}
}

// basesOf returns the epochs after which a key without a record can have begun, in order: those at
// which some key was retired. Where others use the cluster, too, that is any.
func basesOf(run history.Run, o Options) []uint64 {
	bases := map[uint64]bool{0: true}
	for _, op := range run.Ops {
		if op.Kind.Op() == lease.OpRetire && changed(op) {
			bases[op.Record.Epoch] = true
		}
		if o.Shared && op.Record.Epoch > 0 {
			bases[op.Record.Epoch-1] = true
		}
	}
	for _, e := range run.Stored {
		if e.Op == lease.OpRetire {
			bases[e.Epoch] = true
		}
		if o.Shared && e.Epoch > 0 {
			bases[e.Epoch-1] = true
		}
	}
	for _, w := range run.Watched {
		if w.Event == lease.Retired.String() {
			bases[w.Epoch] = true
		}
		if o.Shared && w.Epoch > 0 {
			bases[w.Epoch-1] = true
		}
	}
	return slices.Sorted(maps.Keys(bases))
}

// begins reports whether a key without a record can have been granted epoch, after it had least.
func (s *subject) begins(epoch, least uint64) bool {
	_, known := slices.BinarySearch(s.bases, epoch-1)
	return known && epoch > least
}

// beginning returns the latest epoch up to next with which a key without a record can have gone on
// after least; 0 if there is none.
func (s *subject) beginning(next, least uint64) uint64 {
	at, _ := slices.BinarySearch(s.bases, next)
	if at == 0 || s.bases[at-1] < least {
		return 0
	}
	return s.bases[at-1] + 1
}

// untold looks for answers to operators about the keys of holders that show a state which no watcher
// was told, though one was told all of that grant. The other checks do not judge these answers.
func untold(s *subject, f *checkResult) {
	states := statesTold(s)
	for _, op := range s.run.Ops {
		if !s.isWhole(op.Key) && results(op) && states.lacks(op.Record) {
			f.violation(by("an operator was answered what no watcher was told: "+model.Describe(op), op))
		}
	}
}
