package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// faultBefore returns the last fault that had started at a time, or a zero one.
func faultBefore(run history.Run, at time.Duration) (last history.Fault) {
	for _, fault := range run.Faults {
		if last.From <= fault.From && fault.From <= at {
			last = fault
		}
	}
	return last
}

// nextFault returns when the first fault began after another had ended, or ever.
func nextFault(run history.Run, after history.Fault) time.Duration {
	next := ever
	for _, fault := range run.Faults {
		if fault.From > after.From && fault.From >= after.Until {
			next = min(next, fault.From)
		}
	}
	return next
}

// longestWaits returns the longest that a client of the service waited during each kind of fault, up
// to the next fault. It ignores requests to a fault's targets, which a load balancer would avoid.
func longestWaits(run history.Run) []Wait {
	longest := map[string]Wait{}
	byKey := requestsByKey(run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		requests := byKey[key]
		// The run abandons a key's other requests once its last read has succeeded.
		for i, r := range slices.Backward(requests) {
			if r.Outcome == history.OK && r.Value == 0 && r.Call >= faultBefore(run, ever).From {
				requests = requests[:i+1]
				break
			}
		}

		// A wait ends at the key's next success, so go backward in time.
		end := requests[len(requests)-1].Return
		served := false
		for _, r := range slices.Backward(requests) {
			if r.Outcome == history.OK {
				end, served = r.Return, true
			}
			fault := faultBefore(run, r.Call)
			if fault.Kind == "" || slices.Contains(fault.Targets, r.Replica) {
				continue
			}
			w := Wait{Fault: fault.Kind, Key: key, Took: min(end, nextFault(run, fault)) - r.Call, Endless: !served}
			if w.longerThan(longest[fault.Kind]) {
				longest[fault.Kind] = w
			}
		}
	}
	return slices.SortedFunc(maps.Values(longest), func(a, b Wait) int { return cmp.Compare(a.Fault, b.Fault) })
}

// longerThan orders waits by their length, except that an endless one is longer than any that ended.
func (w Wait) longerThan(other Wait) bool {
	if w.Endless != other.Endless {
		return w.Endless
	}
	return w.Took > other.Took
}
