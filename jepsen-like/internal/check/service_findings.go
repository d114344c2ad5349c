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
	for len(found) > 0 {
		group, rest := splitFirstGroup(run, found)
		result.violation(groupViolation(run, group))
		found = rest
	}
}

// splitFirstGroup returns the findings that have the same key and follow the same fault as found[0], and all others.
func splitFirstGroup(run history.Run, found []finding) (group, rest []finding) {
	faultStart := func(f finding) time.Duration { return faultBefore(run, f.read.Return).From }
	first := found[0]
	for _, f := range found {
		if f.read.Key == first.read.Key && faultStart(f) == faultStart(first) {
			group = append(group, f)
		} else {
			rest = append(rest, f)
		}
	}
	return group, rest
}

// groupViolation describes a group of findings, which are in the order of their reads.
func groupViolation(run history.Run, group []finding) Violation {
	first, last := group[0], group[len(group)-1]
	fault := faultBefore(run, first.read.Return)
	v := Violation{Key: first.read.Key, From: first.witness.Call, Until: last.read.Return}

	var values []string
	for _, f := range group {
		values = append(values, fmt.Sprintf(history.ValueFormat, f.value))
	}
	what := fmt.Sprintf(string(first.anomaly), countWrites(len(values))) // "lost %s" becomes "lost 2 writes"

	ownersSince := min(first.witness.Call, fault.From)
	owners := ownersOf(run, v.Key, ownersSince, v.Until)
	v.Text = fmt.Sprintf("%s (%s) %s; %s", what, firstFew(values), afterFaultText(fault), involvedText(owners, first))
	return v
}

func afterFaultText(fault history.Fault) string {
	if fault.Kind == "" {
		return "before any fault"
	}
	return strings.TrimSpace("after " + fault.Kind + " " + strings.Join(fault.Targets, ", "))
}

// involvedText names the key's owners or, if those are unknown, the replicas that got the two requests of f.
func involvedText(owners []string, f finding) string {
	if len(owners) == 0 {
		return fmt.Sprintf("requests through %s, then %s", f.witness.Replica, f.read.Replica)
	}
	return "owned by " + strings.Join(owners, ", then ")
}

// ownersOf returns the owners of a service's key during an interval, as watchers saw them.
func ownersOf(run history.Run, key string, from, until time.Duration) []string {
	leaseKey := run.Leases()[key] // the lease that protects the service's key
	ownerByEpoch := map[uint64]string{}
	var epochAtStart uint64
	for _, w := range run.Watched {
		// A watcher sees a grant either as an event, or in a listing of the current records.
		showsGrant := w.Event == lease.Acquired.String() || w.Mark == history.WatchListed
		if w.Key == leaseKey && w.When <= until && showsGrant {
			ownerByEpoch[w.Epoch] = w.Owner
			if w.When <= from {
				epochAtStart = max(epochAtStart, w.Epoch)
			}
		}
	}

	var owners []string
	for _, epoch := range slices.Sorted(maps.Keys(ownerByEpoch)) {
		if epoch >= epochAtStart {
			owners = append(owners, fmt.Sprintf("%s (epoch %d)", run.Replica(ownerByEpoch[epoch]), epoch))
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
