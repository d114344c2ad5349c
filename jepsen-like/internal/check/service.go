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

// anomaly is a format that says what a service did with a number of writes.
type anomaly string

const (
	lostValue      anomaly = "lost %s"
	staleValue     anomaly = "served stale reads that missed %s"
	duplicateValue anomaly = "duplicated %s"
	rejectedValue  anomaly = "applied %s that it reported as not executed"
	unsentValue    anomaly = "returned %s that no client had sent"
	foreignValue   anomaly = "returned %s of another key"
)

// finding is the first read that shows an anomaly of a value.
type finding struct {
	anomaly anomaly
	value   int
	read    history.Request
	// witness is the request that read contradicts, or else read itself.
	witness history.Request
}

// serviceData checks that each key of a service behaves as a set that only grows. It returns what
// the service did, as the predicate of a sentence, or "" if there are no requests.
func serviceData(s *subject, f *checkResult) string {
	appends, acknowledged := map[int]history.Request{}, 0
	for _, r := range s.run.Requests {
		if r.Value != 0 {
			appends[r.Value] = r
			if r.Outcome == history.OK {
				acknowledged++
			}
		}
	}
	for _, e := range s.run.Events {
		switch {
		case slices.Contains(f.Notes, e.Detail):
		case e.What == history.NoTakeover, e.What == history.NoEffect:
			f.unknown("%s", e.Detail)
		case e.What == history.Untested:
			f.note("%s", e.Detail)
		}
	}
	if len(s.run.Requests) == 0 {
		return ""
	}
	found, byKey := map[anomaly][]finding{}, requestsByKey(s.run)
	var unread []string
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		requests := byKey[key]
		reads := slices.DeleteFunc(slices.Clone(requests), func(r history.Request) bool { return r.Value != 0 || r.Outcome != history.OK })
		slices.SortStableFunc(reads, func(a, b history.Request) int { return cmp.Compare(a.Call, b.Call) })
		if len(reads) == 0 || !countEvidence(s.run, requests, reads[len(reads)-1].Call, f) {
			unread = append(unread, key)
		}
		for _, x := range slices.Concat(missingValues(requests, reads, appends), extraValues(reads, appends)) {
			found[x.anomaly] = append(found[x.anomaly], x)
		}
	}
	if len(unread) > 0 {
		f.unknown("keys not read at the end: %s", firstFew(unread))
	}
	var did []string
	for _, a := range []anomaly{lostValue, staleValue, duplicateValue, rejectedValue, unsentValue, foreignValue} {
		if n := len(found[a]); n > 0 {
			amount := countWrites(n)
			if a == lostValue {
				amount = fmt.Sprintf("%d of %d acknowledged writes", n, acknowledged)
			}
			did = append(did, fmt.Sprintf(string(a), amount))
			reportFindings(s.run, found[a], f)
		}
	}
	return cmp.Or(strings.Join(did, ", and "), fmt.Sprintf("retained all %d acknowledged writes", acknowledged))
}

// requestsByKey returns each key's requests in the order of their return.
func requestsByKey(run history.Run) map[string][]history.Request {
	byKey := map[string][]history.Request{}
	for _, r := range slices.SortedStableFunc(slices.Values(run.Requests), func(a, b history.Request) int { return cmp.Compare(a.Return, b.Return) }) {
		byKey[r.Key] = append(byKey[r.Key], r)
	}
	return byKey
}

// countEvidence counts a key's acknowledged writes that were read after a fault. It reports whether
// the last read followed all of them, and the start of all faults.
func countEvidence(run history.Run, requests []history.Request, lastRead time.Duration, f *checkResult) bool {
	fault := faultBefore(run, lastRead)
	final := fault.From == faultBefore(run, ever).From
	for _, r := range requests {
		if r.Value != 0 && r.Outcome == history.OK {
			final = final && r.Return < lastRead
			if r.Return < fault.From {
				f.Examined++
			}
		}
	}
	return final
}

// missingValues finds the values of a key that a read lacks, although they were acknowledged or
// read before its call. Requests are in return order, and reads in call order.
func missingValues(requests, reads []history.Request, appends map[int]history.Request) []finding {
	known := map[int]*history.Request{}                    // the latest witness
	first, current := map[int]finding{}, map[int]finding{} // the start of a value's absences
	for _, read := range reads {
		for ; len(requests) > 0 && requests[0].Return < read.Call; requests = requests[1:] {
			if r := &requests[0]; r.Outcome == history.OK {
				for _, value := range append([]int{r.Value}, r.Values...) {
					known[value] = r
				}
			}
		}
		has := occurrences(read)
		for value, witness := range known {
			if has[value] > 0 {
				delete(current, value)
			} else if current[value].value == 0 && appends[value].Key == read.Key {
				current[value] = finding{staleValue, value, read, *witness}
				if first[value].value == 0 {
					first[value] = current[value]
				}
			}
		}
	}
	for value, x := range current {
		if appends[value].Outcome == history.OK {
			x.anomaly = lostValue
			first[value] = x
		}
	}
	return slices.Collect(maps.Values(first))
}

// extraValues finds the values that the reads of a key must not contain, or only once.
func extraValues(reads []history.Request, appends map[int]history.Request) []finding {
	first := map[int]finding{}
	for _, read := range slices.Backward(reads) {
		for value, n := range occurrences(read) {
			switch w, sent := appends[value]; {
			case !sent || w.Call > read.Return:
				first[value] = finding{unsentValue, value, read, read}
			case w.Key != read.Key:
				first[value] = finding{foreignValue, value, read, w}
			case w.Outcome == history.Unavailable:
				first[value] = finding{rejectedValue, value, read, w}
			case n > 1:
				first[value] = finding{duplicateValue, value, read, w}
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

// reportFindings reports the findings of one anomaly as a violation per key and fault.
func reportFindings(run history.Run, found []finding, f *checkResult) {
	slices.SortStableFunc(found, func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.read.Return, b.read.Return), a.value-b.value)
	})
	for len(found) > 0 {
		first, fault := found[0], faultBefore(run, found[0].read.Return)
		v := Violation{Key: first.read.Key, From: first.witness.Call}
		var values []string
		found = slices.DeleteFunc(found, func(x finding) bool {
			same := x.read.Key == v.Key && faultBefore(run, x.read.Return).From == fault.From
			if same {
				values = append(values, fmt.Sprintf(history.ValueFormat, x.value))
				v.Until = x.read.Return
			}
			return same
		})
		when := "before any fault"
		if fault.Kind != "" {
			when = strings.TrimSpace("after " + fault.Kind + " " + strings.Join(fault.Targets, ", "))
		}
		who := fmt.Sprintf("requests through %s, then %s", first.witness.Replica, first.read.Replica)
		if owners := ownersOf(run, Violation{Key: v.Key, From: min(v.From, fault.From), Until: v.Until}); len(owners) > 0 {
			who = "owned by " + strings.Join(owners, ", then ")
		}
		v.Text = fmt.Sprintf(string(first.anomaly)+" (%s) %s; %s", countWrites(len(values)), firstFew(values), when, who)
		f.violation(v)
	}
}

// ownersOf returns the owners of a violation's key during its interval, as watchers saw them.
func ownersOf(run history.Run, v Violation) []string {
	leaseKey, names, first := run.Leases()[v.Key], map[uint64]string{}, uint64(0)
	for _, w := range run.Watched {
		if w.Key == leaseKey && w.When <= v.Until && (w.Event == lease.Acquired.String() || w.Mark == history.WatchListed) {
			names[w.Epoch] = w.Owner
			if w.When <= v.From {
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

// longestWaits returns the longest wait for each kind of fault, up to the next fault.
// It ignores requests to a fault's
// targets, which a load balancer would avoid.
func longestWaits(run history.Run) []Wait {
	longest, byKey := map[string]Wait{}, requestsByKey(run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		requests := byKey[key]
		// The run abandons a key's other requests once its last read has succeeded.
		for i, r := range slices.Backward(requests) {
			if r.Outcome == history.OK && r.Value == 0 && r.Call >= faultBefore(run, ever).From {
				requests = requests[:i+1]
				break
			}
		}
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
			old := longest[fault.Kind]
			if w.Endless && !old.Endless || w.Endless == old.Endless && w.Took > old.Took {
				longest[fault.Kind] = w
			}
		}
	}
	return slices.SortedFunc(maps.Values(longest), func(a, b Wait) int { return cmp.Compare(a.Fault, b.Fault) })
}

func countWrites(n int) string {
	if n == 1 {
		return "1 write"
	}
	return fmt.Sprintf("%d writes", n)
}

func firstFew(names []string) string {
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
