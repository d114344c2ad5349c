package check

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// clock compares the cluster clock, on which leases expire, with the harness clock, which stands for
// real time. The cluster clock may fall behind, but must never decrease or run too fast.
//
// Responses and watch events contain readings of the cluster clock, which are of two kinds:
//
//   - A "current" reading was taken between an operation's call and its return. Both a high and a low value can prove a
//     violation.
//   - A "delayed" reading, such as that of a watch event, may be arbitrarily old. So only a high value can prove one.
func clock(s *subject, result *checkResult) {
	current := currentReadings(s.run.Ops)
	all := slices.Concat(current, delayedReadings(s.run))
	result.Examined = len(all)
	checkRate(current, all, s.options, result)
	checkNeverDecreases(current, all, result)
	for _, key := range s.fullyRecordedKeys {
		checkNoEarlyExpiry(s, key, result)
	}
}

// roundingError is the error caused by millisecond precision.
const roundingError = time.Millisecond

// checkNeverDecreases finds an operation that shows an earlier cluster time than a mutation or event, on any key, had
// shown before that operation was called. Rounding makes each reading a range, from low to high.
func checkNeverDecreases(current, all []clockReading, result *checkResult) {
	// highest is the highest of the readings that returned before this one was called. The clock starts at 0.
	highest := opReading(history.Op{}, 0)
	returns := inReturnOrder(all)
	for _, reading := range inCallOrder(current) {
		for len(returns) > 0 && returns[0].returned < reading.called {
			// Skip reads. They show the leader's running clock, and a new leader may resume from an earlier time.
			if !returns[0].fromRead && returns[0].low > highest.low {
				highest = returns[0]
			}
			returns = returns[1:]
		}
		if reading.high < highest.low {
			text := fmt.Sprintf("cluster clock decreased by %v: %s; then %s",
				highest.low.Sub(reading.high), highest.describe(), reading.describe())
			result.violation(clockViolation(text, highest, reading))
		}
	}
}

// checkNoEarlyExpiry finds a grant that was observed before the previous lease could have expired, although
// that lease was not released.
func checkNoEarlyExpiry(s *subject, key string, result *checkResult) {
	firstShown := firstResponses(s.ops[key])
	longestLease := longestExtensions(s.ops[key])

	shownEpochs := slices.Sorted(maps.Keys(firstShown))
	for i := range len(shownEpochs) - 1 {
		epoch := shownEpochs[i]
		longest, known := longestLease[epoch]
		successor := firstShown[shownEpochs[i+1]]
		mayBeReleased := len(s.grants[key].releases[epoch]) > 0
		if !known || mayBeReleased {
			continue
		}

		// The lease began no earlier than the call. Even on the fastest clock that is allowed, it lasted this
		// long.
		shortestRealTime := time.Duration(float64(longest.Remaining) / (1 + s.options.Rate))
		earliestExpiry := longest.Call + shortestRealTime - roundingError
		if early := earliestExpiry - successor.Return; early > 0 {
			text := fmt.Sprintf("a lease of %v expired %v early: %s; then %s",
				longest.Remaining, brief(early), model.Describe(longest), model.Describe(successor))
			result.violation(opViolation(text, longest, successor))
		}
	}
}

// firstResponses returns, for each epoch, the operation whose response was the first to show it.
func firstResponses(ops []history.Op) map[uint64]history.Op {
	first := map[uint64]history.Op{}
	for _, op := range ops {
		if !hasFreshRecord(op) {
			continue
		}
		if best, known := first[op.Record.Epoch]; !known || op.Return < best.Return {
			first[op.Record.Epoch] = op
		}
	}
	return first
}

// longestExtensions returns, for each epoch, the acquire or renewal that has promised the latest expiry.
func longestExtensions(ops []history.Op) map[uint64]history.Op {
	longest := map[uint64]history.Op{}
	for _, op := range ops {
		if !hasFreshRecord(op) || !extends(op) {
			continue
		}
		if best, known := longest[op.Record.Epoch]; !known || op.Call+op.Remaining > best.Call+best.Remaining {
			longest[op.Record.Epoch] = op
		}
	}
	return longest
}

// extends reports whether op is a successful acquire or renewal.
func extends(op history.Op) bool {
	return op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew)
}
