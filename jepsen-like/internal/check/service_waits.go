package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// faultBefore returns the last fault that had started by the given time, or the zero Fault if none had.
func faultBefore(run history.Run, at time.Duration) (last history.Fault) {
	for _, fault := range run.Faults {
		if last.From <= fault.From && fault.From <= at {
			last = fault
		}
	}
	return last
}

// nextFault returns when the first fault began after the given one had ended, or endOfTime if none did.
func nextFault(run history.Run, after history.Fault) time.Duration {
	next := endOfTime
	for _, fault := range run.Faults {
		if fault.From > after.From && fault.From >= after.Until {
			next = min(next, fault.From)
		}
	}
	return next
}

// longestWaits returns, for the report, the longest that a client of the service waited during each kind of
// fault.
//
// A wait lasts from a request's call until the key's next success, or until the next fault. For example, if a
// request at 10 s fails, and another succeeds at 13 s, the wait is 3 s. Requests to a fault's targets are
// ignored, because a load balancer would avoid those replicas.
func longestWaits(run history.Run) []Wait {
	longest := map[string]Wait{}
	byKey := requestsByKey(run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		requests := upToFinalRead(run, byKey[key])

		// A wait ends at the key's next success, so go backward in time.
		waitEnd := requests[len(requests)-1].Return
		served := false // this request or a later one succeeded
		for _, r := range slices.Backward(requests) {
			if r.Outcome == history.OK {
				waitEnd, served = r.Return, true
			}
			fault := faultBefore(run, r.Call)
			beforeAnyFault := fault.Kind == ""
			if beforeAnyFault || slices.Contains(fault.Targets, r.Replica) {
				continue
			}
			w := Wait{Fault: fault.Kind, Key: key, Took: min(waitEnd, nextFault(run, fault)) - r.Call, Endless: !served}
			if w.longerThan(longest[fault.Kind]) {
				longest[fault.Kind] = w
			}
		}
	}
	return slices.SortedFunc(maps.Values(longest), func(a, b Wait) int { return cmp.Compare(a.Fault, b.Fault) })
}

// upToFinalRead takes a key's requests in return order, and drops those after its final read. At its end, a run reads
// each key, and cancels the requests that are still open. The canceled requests would look like endless waits.
func upToFinalRead(run history.Run, requests []history.Request) []history.Request {
	lastFault := faultBefore(run, endOfTime)
	for i, r := range slices.Backward(requests) {
		if r.Outcome == history.OK && !isAppend(r) && r.Call >= lastFault.From {
			return requests[:i+1]
		}
	}
	return requests
}

// longerThan orders waits by their length, except that an endless one is longer than any that ended.
func (w Wait) longerThan(other Wait) bool {
	if w.Endless != other.Endless {
		return w.Endless
	}
	return w.Took > other.Took
}
