package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// reportFindings turns findings of one kind, such as lost writes, into violations.
//
// Suppose that a client appends 7 to a key, and later reads lack the 7. The finding's value is then 7, its read is the
// first of those reads, and its witness is the request that the read contradicts, here the append.
//
// Findings with the same key and the same preceding fault become one violation, such as:
//
//	lost 2 writes (chaos000000001, chaos000000002) after kill-owner h1; owned by h1 (epoch 1), then h2 (epoch 2)
func reportFindings(run history.Run, found []finding, result *checkResult) {
	slices.SortStableFunc(found, func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.read.Return, b.read.Return), a.value-b.value)
	})
	// Each iteration reports one group of findings, and removes that group from found.
	for len(found) > 0 {
		// The group is the earliest finding, and all others with its key and its fault. A fault is identified by its
		// start time, From.
		first := found[0]
		fault := faultBefore(run, first.read.Return)
		followsSameFault := func(f finding) bool { return faultBefore(run, f.read.Return).From == fault.From }
		v := Violation{Key: first.read.Key, From: first.witness.Call}
		var values []string
		var others []finding
		for _, f := range found {
			if f.read.Key == v.Key && followsSameFault(f) {
				values = append(values, fmt.Sprintf(history.ValueFormat, f.value))
				v.Until = f.read.Return
			} else {
				others = append(others, f)
			}
		}
		found = others

		// Describe the group. If no fault had started yet, faultBefore has returned the zero Fault, which has no Kind.
		when := "before any fault"
		if fault.Kind != "" {
			when = strings.TrimSpace("after " + fault.Kind + " " + strings.Join(fault.Targets, ", "))
		}

		// Name the key's owners since the fault began or the witness was sent, whichever was earlier. If the owners are
		// unknown, name the replicas that were called.
		who := fmt.Sprintf("requests through %s, then %s", first.witness.Replica, first.read.Replica)
		if owners := ownersOf(run, v.Key, min(v.From, fault.From), v.Until); len(owners) > 0 {
			who = "owned by " + strings.Join(owners, ", then ")
		}
		// An anomaly is a format string: "lost %s" becomes "lost 2 writes".
		what := fmt.Sprintf(string(first.anomaly), countWrites(len(values)))
		v.Text = fmt.Sprintf("%s (%s) %s; %s", what, firstFew(values), when, who)
		result.violation(v)
	}
}

// ownersOf returns the owners of a service's key during an interval, as watchers saw them.
func ownersOf(run history.Run, key string, from, until time.Duration) []string {
	leaseKey := run.Leases()[key] // the lease that protects the service's key
	names := map[uint64]string{}  // the owner of each epoch
	var first uint64              // the epoch at the start of the interval
	// Collect all grants up to the end of the interval. A watcher sees a grant either as an event, or in a listing of
	// the current records. The latest grant up to the start of the interval is the first one to report.
	for _, w := range run.Watched {
		showsGrant := w.Event == lease.Acquired.String() || w.Mark == history.WatchListed
		if w.Key == leaseKey && w.When <= until && showsGrant {
			names[w.Epoch] = w.Owner
			if w.When <= from {
				first = max(first, w.Epoch)
			}
		}
	}

	// Leave out the owners that had been replaced before the interval.
	var owners []string
	for _, epoch := range slices.Sorted(maps.Keys(names)) {
		if epoch >= first {
			owners = append(owners, fmt.Sprintf("%s (epoch %d)", run.Replica(names[epoch]), epoch))
		}
	}
	return owners
}

func countWrites(n int) string {
	if n == 1 {
		return "1 write"
	}
	return fmt.Sprintf("%d writes", n)
}

func firstFew(names []string) string {
	if len(names) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxListed], ", "), len(names)-maxListed)
	}
	return strings.Join(names, ", ")
}
