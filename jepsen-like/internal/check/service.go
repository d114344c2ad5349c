package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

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
		// A write counts as examined only if it was put to the test: a fault followed it, and then a read.
		k := newServiceKey(byKey[key], appends)
		result.Examined += k.testedWrites(s.run)
		if !k.wasReadAtEnd(s.run) { // a loss could go unnoticed
			unread = append(unread, key)
		}
		for _, f := range slices.Concat(k.missingValues(), k.extraValues()) {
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

// noteOwnerFaults reports, once each, the faults that were aimed at a key's owner but did not work as intended. Intact
// data proves little after such a fault, so NoTakeover and NoEffect make the check inconclusive. Untested is the milder
// form of NoEffect, and only adds a note.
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
