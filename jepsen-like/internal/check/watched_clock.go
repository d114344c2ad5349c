package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// dated is a log index with its cluster time and the source of the observation.
type dated struct {
	index uint64
	at    lease.Instant
	when  time.Duration
	by    string
}

// logClock checks that each index has one cluster time, and that the time never decreases along the
// log.
func logClock(run history.Run, result *checkResult) {
	var all []dated
	for _, w := range run.Watched {
		if hasClusterTime(w) {
			all = append(all, dated{w.Index, w.At, w.When, w.Watcher})
		}
	}

	for _, e := range run.Stored {
		all = append(all, dated{e.Index, e.At, run.Info.Length, "the stored history"})
	}
	slices.SortStableFunc(all, func(a, b dated) int { return cmp.Compare(a.index, b.index) })
	for i := 1; i < len(all); i++ {
		before, d := all[i-1], all[i]
		if d.at < before.at || d.index == before.index && d.at != before.at {
			from := min(before.when, d.when)
			until := max(before.when, d.when)
			result.violation(Violation{
				From:  from,
				Until: until,
				Text: fmt.Sprintf("inconsistent cluster clock: %d ms at index %d (%s), but %d ms at index %d (%s)",
					before.at.Millis(), before.index, before.by, d.at.Millis(), d.index, d.by),
			})
		}
	}
}

// hasClusterTime reports whether w.At is the cluster time at w.Index.
func hasClusterTime(w history.Watched) bool {
	switch w.Mark {
	case history.WatchEvent, history.WatchReached, history.WatchSaved:
		return true
	case history.WatchReset:
		return w.At > 0
	default:
		return false
	}
}
