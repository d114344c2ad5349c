package check

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// serviceKey has the requests to one key of a service. Each appends a unique value, or reads all values.
type serviceKey struct {
	succeeded []history.Request       // the successful appends and reads, in return order
	reads     []history.Request       // the successful reads, in call order
	appends   map[int]history.Request // the appends to all keys, with any outcome, by value
}

// newServiceKey takes the key's requests in return order.
func newServiceKey(requests []history.Request, appends map[int]history.Request) serviceKey {
	succeeded := slices.DeleteFunc(slices.Clone(requests), func(r history.Request) bool {
		return r.Outcome != history.OK
	})
	reads := slices.DeleteFunc(slices.Clone(succeeded), isAppend)
	slices.SortStableFunc(reads, func(a, b history.Request) int { return cmp.Compare(a.Call, b.Call) })
	return serviceKey{succeeded: succeeded, reads: reads, appends: appends}
}

// testedWrites counts the acknowledged writes that were followed by a fault, and then by a read. Only those show that
// data survives a fault.
func (k serviceKey) testedWrites(run history.Run) int {
	if len(k.reads) == 0 {
		return 0
	}
	lastRead := k.reads[len(k.reads)-1]
	fault := faultBefore(run, lastRead.Call)
	tested := 0
	for _, r := range k.succeeded {
		if isAppend(r) && r.Return < fault.From {
			tested++
		}
	}
	return tested
}

// wasReadAtEnd reports whether the key's last read began after the run's last fault had started, and after all writes
// had been acknowledged. Otherwise a lost write could go unnoticed.
func (k serviceKey) wasReadAtEnd(run history.Run) bool {
	if len(k.reads) == 0 {
		return false
	}
	lastRead := k.reads[len(k.reads)-1]
	lastFault := faultBefore(run, endOfTime)
	faultBeforeRead := faultBefore(run, lastRead.Call)
	followsLastFault := faultBeforeRead.From == lastFault.From
	isLaterWrite := func(r history.Request) bool { return isAppend(r) && r.Return >= lastRead.Call }
	return followsLastFault && !slices.ContainsFunc(k.succeeded, isLaterWrite)
}

// missingValues finds the values that a read lacks, although they were acknowledged or read before its call. For
// example, after the appends of 1 and 2 were acknowledged, three reads in a row return:
//
//	[1 2]  correct
//	[]     1 and 2 are absent
//	[1]    1 is back, so the previous read was stale; 2 never comes back, so it is lost
func (k serviceKey) missingValues() []finding {
	witnesses := map[int]*history.Request{} // by value: the latest request that proves that it exists
	absent := absences{first: map[int]finding{}, ongoing: map[int]finding{}}
	notYetReturned := k.succeeded
	for _, read := range k.reads {
		// Each request that returned before this read began is a witness for its values.
		for len(notYetReturned) > 0 && notYetReturned[0].Return < read.Call {
			for _, value := range provenValues(notYetReturned[0]) {
				witnesses[value] = &notYetReturned[0]
			}
			notYetReturned = notYetReturned[1:]
		}

		// The read must contain every value that has a witness.
		timesRead := occurrences(read)
		for value, witness := range witnesses {
			if timesRead[value] > 0 {
				absent.end(value)
			} else if k.appends[value].Key == read.Key { // extraValues reports the values of other keys
				absent.add(finding{anomaly: staleValue, value: value, read: read, witness: *witness})
			}
		}
	}
	return absent.findings(k.appends)
}

// provenValues returns the values that a successful request has read or appended.
func provenValues(r history.Request) []int {
	if isAppend(r) {
		return append([]int{r.Value}, r.Values...) // Values is empty in the appends that the harness records
	}
	return r.Values
}

// absences tracks, for each value, the reads that wrongly lack it.
type absences struct {
	first   map[int]finding // the first read that ever lacked the value
	ongoing map[int]finding // the first read of the current absence; deleted when the value comes back
}

func (a absences) add(f finding) {
	if _, known := a.first[f.value]; !known {
		a.first[f.value] = f
	}
	if _, known := a.ongoing[f.value]; !known {
		a.ongoing[f.value] = f
	}
}

func (a absences) end(value int) { delete(a.ongoing, value) }

// findings returns one finding per value. An acknowledged value that never came back is lost. Any other absence is a
// stale read.
func (a absences) findings(appends map[int]history.Request) []finding {
	var all []finding
	for value, first := range a.first {
		if since, stillAbsent := a.ongoing[value]; stillAbsent && appends[value].Outcome == history.OK {
			all = append(all, finding{anomaly: lostValue, value: value, read: since.read, witness: since.witness})
		} else {
			all = append(all, first)
		}
	}
	return all
}

// extraValues finds the values that a read has but must not have, or has more than once.
func (k serviceKey) extraValues() []finding {
	first := map[int]finding{}
	// Go backward, so that the finding of the earliest read overwrites the others.
	for _, read := range slices.Backward(k.reads) {
		for value, n := range occurrences(read) {
			write, sent := k.appends[value]
			switch {
			case !sent || write.Call > read.Return:
				first[value] = finding{anomaly: unsentValue, value: value, read: read, witness: read}
			case write.Key != read.Key:
				first[value] = finding{anomaly: foreignValue, value: value, read: read, witness: write}
			case write.Outcome == history.Unavailable: // the append was certainly not executed
				first[value] = finding{anomaly: rejectedValue, value: value, read: read, witness: write}
			case n > 1:
				first[value] = finding{anomaly: duplicateValue, value: value, read: read, witness: write}
			}
		}
	}
	return slices.Collect(maps.Values(first))
}

func occurrences(read history.Request) map[int]int {
	counts := make(map[int]int, len(read.Values))
	for _, value := range read.Values {
		counts[value]++
	}
	return counts
}
