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

// reportFindings turns findings of one kind, such as lost writes, into violations. A finding has one value, the
// read that was wrong about it, and the witness: the earlier request that the read contradicts.
//
// Findings with the same key and the same preceding fault become one violation, such as:
//
//	lost 2 writes (chaos000000001, chaos000000002) after kill-owner h1; owned by h1 (epoch 1), then h2 (epoch 2)
func reportFindings(run history.Run, found []finding, result *checkResult) {
	slices.SortStableFunc(found, func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.read.Return, b.read.Return), a.value-b.value)
	})
	for len(found) > 0 {
		// Take the earliest finding and all that belong with it. The others remain for the next iteration.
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
		what := fmt.Sprintf(string(first.anomaly), countWrites(len(values))) // an anomaly is a format, like "lost %s"
		v.Text = fmt.Sprintf("%s (%s) %s; %s", what, firstFew(values), when, who)
		result.violation(v)
	}
}

// ownersOf returns the owners of a service's key during an interval, as watchers saw them.
func ownersOf(run history.Run, key string, from, until time.Duration) []string {
	leaseKey := run.Leases()[key] // the lease that protects the service's key
	names := map[uint64]string{}  // the owner of each epoch
	var first uint64              // the epoch at the start of the interval
	for _, w := range run.Watched {
		showsGrant := w.Event == lease.Acquired.String() || w.Mark == history.WatchListed
		if w.Key == leaseKey && w.When <= until && showsGrant {
			names[w.Epoch] = w.Owner
			if w.When <= from {
				first = max(first, w.Epoch)
			}
		}
	}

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
