package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file checks a user's service by its responses alone. Start reading at serviceData.

// anomaly is a kind of wrong behavior. Its value is the phrase for the report, in which %s is an amount of writes.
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
	// witness is the request that the read contradicts, such as the append of a lost value. A value that nobody sent
	// has no such request, so the read is repeated here.
	witness history.Request
}

// serviceData checks that each key of a service behaves as a set that only grows. It returns a summary
// such as "lost 2 of 9 acknowledged writes", or "" if there are no requests.
//
// A request either appends a unique number, its Value, to a key, or reads all of the key's numbers, in which
// case Value is 0. For example, after the appends of 1 and 2 were acknowledged:
//
//	reads              anomaly
//	[1], then [1 2]    a stale read
//	[1] until the end  2 is lost
//	[1 2 2]            2 is duplicated
func serviceData(s *subject, result *checkResult) string {
	appends := map[int]history.Request{} // by value
	acknowledged := 0
	for _, r := range s.run.Requests {
		if isAppend(r) {
			appends[r.Value] = r
			if r.Outcome == history.OK {
				acknowledged++
			}
		}
	}

	noteOwnerFaults(s.run, result)
	if len(s.run.Requests) == 0 {
		return ""
	}
	found := map[anomaly][]finding{}
	byKey := requestsByKey(s.run)
	var unread []string
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		requests := byKey[key]
		reads := slices.DeleteFunc(slices.Clone(requests), func(r history.Request) bool {
			return isAppend(r) || r.Outcome != history.OK
		})
		slices.SortStableFunc(reads, func(a, b history.Request) int { return cmp.Compare(a.Call, b.Call) })

		// Without a read at the end, a loss could go unnoticed.
		readAtEnd := false
		if len(reads) > 0 {
			readAtEnd = countTestedWrites(s.run, requests, reads[len(reads)-1].Call, result)
		}
		if !readAtEnd {
			unread = append(unread, key)
		}
		for _, f := range slices.Concat(missingValues(requests, reads, appends), extraValues(reads, appends)) {
			found[f.anomaly] = append(found[f.anomaly], f)
		}
	}

	if len(unread) > 0 {
		result.inconclusive("keys not read at the end: %s", firstFew(unread))
	}
	return reportAnomalies(s.run, found, acknowledged, result)
}

// isAppend reports whether r is an append, not a read.
func isAppend(r history.Request) bool { return r.Value != 0 }

// noteOwnerFaults notes each fault that did not work as intended. One that had no effect, or after which no other owner
// took over, makes the check inconclusive.
func noteOwnerFaults(run history.Run, result *checkResult) {
	for _, e := range run.Events {
		if slices.Contains(result.Notes, e.Detail) {
			continue
		}
		switch e.What {
		case history.NoTakeover, history.NoEffect:
			result.inconclusive("%s", e.Detail)
		case history.Untested:
			result.note("%s", e.Detail)
		}
	}
}

// reportAnomalies reports all findings as violations, and returns their summary for [Verdict.Data].
func reportAnomalies(run history.Run, found map[anomaly][]finding, acknowledged int, result *checkResult) string {
	var phrases []string
	for _, a := range []anomaly{lostValue, staleValue, duplicateValue, rejectedValue, unsentValue, foreignValue} {
		if n := len(found[a]); n > 0 {
			amount := countWrites(n)
			if a == lostValue {
				amount = fmt.Sprintf("%d of %d acknowledged writes", n, acknowledged)
			}
			phrases = append(phrases, fmt.Sprintf(string(a), amount))
			reportFindings(run, found[a], result)
		}
	}
	if len(phrases) == 0 {
		return fmt.Sprintf("retained all %d acknowledged writes", acknowledged)
	}
	return strings.Join(phrases, ", and ")
}

// requestsByKey returns each key's requests in the order of their return.
func requestsByKey(run history.Run) map[string][]history.Request {
	byKey := map[string][]history.Request{}
	sorted := slices.Clone(run.Requests)
	slices.SortStableFunc(sorted, func(a, b history.Request) int { return cmp.Compare(a.Return, b.Return) })
	for _, r := range sorted {
		byKey[r.Key] = append(byKey[r.Key], r)
	}
	return byKey
}

// countTestedWrites adds to result.Examined the acknowledged writes of a key that were put to the test: a fault
// began after the write, and before lastRead, the call of the key's last read.
//
// It reports whether that read came at the end: after all acknowledged writes, and after the start of the run's
// last fault.
func countTestedWrites(run history.Run, requests []history.Request, lastRead time.Duration, result *checkResult) bool {
	fault := faultBefore(run, lastRead) // the last to begin before the read
	readAtEnd := fault.From == faultBefore(run, endOfTime).From
	for _, r := range requests {
		if isAppend(r) && r.Outcome == history.OK {
			readAtEnd = readAtEnd && r.Return < lastRead
			if r.Return < fault.From {
				result.Examined++
			}
		}
	}
	return readAtEnd
}

// missingValues finds the values of a key that a read lacks, although they were acknowledged or
// read before its call. Requests are in return order, and reads in call order.
func missingValues(requests, reads []history.Request, appends map[int]history.Request) []finding {
	known := map[int]*history.Request{} // the latest request that proves a value to exist
	firstAbsence := map[int]finding{}   // the first read that lacked a value
	absentSince := map[int]finding{}    // the read since which a value has been absent
	for _, read := range reads {
		// Add the values of the appends and reads that returned before this read was called.
		for len(requests) > 0 && requests[0].Return < read.Call {
			r := &requests[0]
			requests = requests[1:]
			if r.Outcome != history.OK {
				continue
			}
			known[r.Value] = r
			for _, value := range r.Values {
				known[value] = r
			}
		}

		// This read must have all of them. Skip what was never appended to this key: extraValues reports that.
		has := occurrences(read)
		for value, witness := range known {
			alreadyAbsent := absentSince[value].value != 0
			if has[value] > 0 {
				delete(absentSince, value)
			} else if !alreadyAbsent && appends[value].Key == read.Key {
				absentSince[value] = finding{staleValue, value, read, *witness}
				if firstAbsence[value].value == 0 { // it has never been absent before
					firstAbsence[value] = absentSince[value]
				}
			}
		}
	}

	// An acknowledged value that never came back is lost. Any other absence is a stale read.
	for value, f := range absentSince {
		if appends[value].Outcome == history.OK {
			f.anomaly = lostValue
			firstAbsence[value] = f
		}
	}
	return slices.Collect(maps.Values(firstAbsence))
}

// extraValues finds the values that a read has but must not have, or has more than once.
func extraValues(reads []history.Request, appends map[int]history.Request) []finding {
	first := map[int]finding{}
	// Go backward, so that the finding of the earliest read overwrites the others.
	for _, read := range slices.Backward(reads) {
		for value, n := range occurrences(read) {
			w, sent := appends[value]
			switch {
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
