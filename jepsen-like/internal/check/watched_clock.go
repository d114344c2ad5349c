package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// indexTime is a log index with its cluster time and the source of the observation.
type indexTime struct {
	index       uint64
	clusterTime lease.Instant
	harnessTime time.Duration
	source      string
}

// checkLogClock checks that each index has one cluster time, and that the time never decreases along the
// log.
func checkLogClock(run history.Run, result *checkResult) {
	var all []indexTime
	for _, w := range run.Watched {
		if hasClusterTime(w) {
			all = append(all, indexTime{w.Index, w.At, w.When, w.Watcher})
		}
	}

	for _, e := range run.Stored {
		all = append(all, indexTime{e.Index, e.At, run.Info.Length, "the stored history"})
	}
	slices.SortStableFunc(all, func(a, b indexTime) int { return cmp.Compare(a.index, b.index) })
	for i := 1; i < len(all); i++ {
		before, d := all[i-1], all[i]
		if d.clusterTime < before.clusterTime || (d.index == before.index && d.clusterTime != before.clusterTime) {
			from := min(before.harnessTime, d.harnessTime)
			until := max(before.harnessTime, d.harnessTime)
			result.violation(Violation{
				From:  from,
				Until: until,
				Text: fmt.Sprintf("inconsistent cluster clock: %d ms at index %d (%s), but %d ms at index %d (%s)",
					before.clusterTime.Millis(), before.index, before.source, d.clusterTime.Millis(), d.index, d.source),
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
		return w.At > 0 // a listing may have no time
	default:
		return false
	}
}
