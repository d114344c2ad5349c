package check_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file has the cases for two checks of a recorded history:
//
//	well-formed  The history is complete, and each entry has the fields that its kind requires.
//	local-views  No holder has considered its lease valid for longer than the cluster has allowed.
//
// Each case is an edit of goodRun, a valid history of the key "k" that lasts 4000 ms:
//
//	   5 ms  "a" is granted epoch 1, and releases it at 505 ms.
//	 605 ms  "b" is granted epoch 2, which expires at 1605 ms.
//	3005 ms  "c" is granted epoch 3, and releases it at 3105 ms.
//
// Constants such as bReadsStale name its operations. op changes one operation, without removes one, and all combines
// edits. at converts a time to the cluster clock.

// editedLines returns malformed histories. They are the "well-formed" cases of editedHistories, in
// violations_test.go.
func editedLines() map[string]historyEdit {
	view := func(change func(*history.LocalView)) historyEdit {
		return func(r *history.Run) { change(&r.LocalViews[firstViewOfA]) }
	}
	fault := func(change func(*history.Fault)) historyEdit { return func(r *history.Run) { change(&r.Faults[0]) } }
	cases := map[string]historyEdit{
		"duplicate operation ID":              op(bReadsStale, func(o *history.Op) { o.ID = aReleases }),
		"concurrent operations of one client": op(bReadsStale, func(o *history.Op) { o.Call = 429 * ms }),
		"an id of another key":                reuseRequestIDForOtherKey,
		"local view ends before it starts":    view(func(b *history.LocalView) { b.Until = b.From }),
		"local view with negative start":      view(func(b *history.LocalView) { b.From = -1 }),
		"local view without an epoch":         view(func(b *history.LocalView) { b.Epoch = 0 }),
		"local view without a holder":         view(func(b *history.LocalView) { b.Holder = "" }),
		"fault ends before it starts":         fault(func(f *history.Fault) { f.Until = f.From - 1 }),
		"fault with negative start":           fault(func(f *history.Fault) { f.From = -1 }),
		"operation on an unknown node":        op(bReadsStale, func(o *history.Op) { o.Node = "n4" }),
		"digest of an unknown node":           func(r *history.Run) { r.Digests[0].Node = "n4" },
		"recovery of an unknown node":         func(r *history.Run) { r.Recoveries[0].Node = "n4" },
		"watch on an unknown node":            func(r *history.Run) { r.Watched[2].Node = "n4" },
		"duplicate recovery":                  func(r *history.Run) { r.Recoveries[1].Node = "n1" },
		"recovery before healing": func(r *history.Run) {
			r.Recoveries[0].Served = r.Recoveries[0].Healed - 1
		},
		"a watcher begins twice": watchLine(acquiredLine, func(w *history.Watched) {
			*w = history.Watched{Watcher: w.Watcher, Seq: w.Seq, Renewals: true, Mark: history.WatchBegan}
		}),
		"a watcher never begins": func(r *history.Run) { r.Watched = r.Watched[1:] },
		"receive time decreases": watchLine(renewedLine, func(w *history.Watched) { w.When = 0 }),
		"renewals flag changes":  watchLine(renewedLine, func(w *history.Watched) { w.Renewals = false }),
		"unknown mark":           watchLine(renewedLine, func(w *history.Watched) { w.Mark = "heard" }),
		"a rejection with a record": watchLine(renewedLine, func(w *history.Watched) {
			w.Mark = history.WatchRejected
			w.Error = "why"
			w.Event = ""
		}),
		"listed record with a position": watchLine(renewedLine, func(w *history.Watched) {
			w.Mark = history.WatchListed
			w.Event = ""
		}),
	}
	for what, change := range malformedOps() {
		cases["an operation with "+what] = change
	}

	maps.Copy(cases, malformedMarks())
	return cases
}

// reuseRequestIDForOtherKey adds an acquire of the key "other" with the request ID that "c" has used for "k".
func reuseRequestIDForOtherKey(r *history.Run) {
	add(history.Op{
		Client:    "d",
		Kind:      history.Acquire,
		Owner:     "c",
		TTL:       time.Second,
		RequestID: "c1",
		Call:      3400 * ms,
		Return:    3500 * ms,
		Outcome:   history.Unavailable,
	})(r)
	r.Ops[len(r.Ops)-1].Key = "other" // add always sets "k"
}

// malformedOps returns edits that make one operation malformed. Each name continues "an operation with".
func malformedOps() map[string]historyEdit {
	return map[string]historyEdit{
		// Every operation says who called it, for which key, and when.
		"no ID":                    op(bReadsStale, func(o *history.Op) { o.ID = 0 }),
		"no client":                op(bReadsStale, func(o *history.Op) { o.Client = "" }),
		"no key":                   op(bRenewalTimesOut, func(o *history.Op) { o.Key = "" }),
		"a negative call time":     op(aAcquires, func(o *history.Op) { o.Call = -1 }),
		"a return before its call": op(bRenewalTimesOut, func(o *history.Op) { o.Return = o.Call - 1 }),
		"negative attempts":        op(bRenewalTimesOut, func(o *history.Op) { o.Attempts = -1 }),

		// The fields of the response must fit the request and its outcome. A timeout has none.
		"a response about another key":   op(bIsRejected, func(o *history.Op) { o.Record.Key = "other" }),
		"an epoch and no response":       op(bRenewalTimesOut, func(o *history.Op) { o.Record.Epoch = 1 }),
		"a record and no response":       op(bRenewalTimesOut, func(o *history.Op) { o.Record.Key = "k" }),
		"a clock and no response":        op(bRenewalTimesOut, func(o *history.Op) { o.Now = 1 }),
		"remaining time and no response": op(bRenewalTimesOut, func(o *history.Op) { o.Remaining = 1 }),
		"a change and no response":       op(bRenewalTimesOut, func(o *history.Op) { o.Changed = true }),
		"a clock in a rejection":         op(bIsRejected, func(o *history.Op) { o.Now = at(25 * ms) }),
		"a change in a rejection":        op(bIsRejected, func(o *history.Op) { o.Changed = true }),
		"negative remaining time":        op(lastRead, func(o *history.Op) { o.Remaining = -1 }),
		"an error in a response":         op(aRenews, func(o *history.Op) { o.Error = "why" }),

		// A read takes only a key. It changes nothing, and cannot have the outcome Lost or Exhausted.
		"an owner to read":    op(bReadsStale, func(o *history.Op) { o.Owner = "b" }),
		"an epoch to read":    op(bReadsStale, func(o *history.Op) { o.Epoch = 1 }),
		"a ttl to read":       op(bReadsStale, func(o *history.Op) { o.TTL = 1 }),
		"an id to read":       op(bReadsStale, func(o *history.Op) { o.RequestID = "b9" }),
		"a read that changes": op(bReadsStale, func(o *history.Op) { o.Changed = true }),
		"a read that is rejected": op(bReadsStale, func(o *history.Op) {
			o.Outcome = history.Lost
			o.Now = 0
		}),
		"a read that is exhausted": add(history.Op{
			Client:  "d",
			Kind:    history.Get,
			Call:    1,
			Return:  2,
			Outcome: history.Exhausted,
		}),

		// An acquire takes an owner and a TTL, but no epoch.
		"no owner to acquire": op(bIsRejected, func(o *history.Op) { o.Owner = "" }),
		"an epoch to acquire": op(bIsRejected, func(o *history.Op) { o.Epoch = 1 }),
		"no ttl to acquire":   op(bIsRejected, func(o *history.Op) { o.TTL = 0 }),

		// A renewal takes an owner, an epoch and a TTL. Request IDs and the outcomes Held and Exhausted do not apply.
		"no owner to renew":           op(bRenewalTimesOut, func(o *history.Op) { o.Owner = "" }),
		"no epoch to renew":           op(bRenewalTimesOut, func(o *history.Op) { o.Epoch = 0 }),
		"no ttl to renew":             op(bRenewalTimesOut, func(o *history.Op) { o.TTL = 0 }),
		"an id to renew":              op(bRenewalTimesOut, func(o *history.Op) { o.RequestID = "b9" }),
		"a renewal that is held":      op(aRenewsTooLate, func(o *history.Op) { o.Outcome = history.Held }),
		"a renewal that is exhausted": op(bRenewalTimesOut, func(o *history.Op) { o.Outcome = history.Exhausted }),

		// A release is like a renewal, but takes no TTL.
		"no owner to release":    op(bReleasesTooLate, func(o *history.Op) { o.Owner = "" }),
		"no epoch to release":    op(bReleasesTooLate, func(o *history.Op) { o.Epoch = 0 }),
		"a ttl to release":       op(bReleasesTooLate, func(o *history.Op) { o.TTL = 1 }),
		"an id to release":       op(bReleasesTooLate, func(o *history.Op) { o.RequestID = "b9" }),
		"a release that is held": op(bReleasesTooLate, func(o *history.Op) { o.Outcome = history.Held }),
		"a release that is exhausted": op(bReleasesTooLate, func(o *history.Op) {
			o.Outcome = history.Exhausted
			o.Record = lease.Record{}
		}),
	}
}

// malformedMarks returns edits that make one entry of a watcher malformed. An entry's "mark" is its kind, and decides
// which fields it must have. Each edit removes a required field, or adds a field that does not belong.
func malformedMarks() map[string]historyEdit {
	lines := map[string]int{"began": beganLine, "reset": resetLine, "reached": reachedLine}
	extraFields := map[string]func(*history.Watched){
		"a key":    func(w *history.Watched) { w.Key = "k" },
		"an owner": func(w *history.Watched) { w.Owner = "a" },
		"an epoch": func(w *history.Watched) { w.Epoch = 1 },
		"an end":   func(w *history.Watched) { w.LeaseUntil = 1 },
		"a floor":  func(w *history.Watched) { w.Floor = 1 },
		"an event": func(w *history.Watched) { w.Event = "renewed" },
		"an error": func(w *history.Watched) { w.Error = "why" },
	}
	cases := map[string]historyEdit{
		"began with an index":   watchLine(beganLine, func(w *history.Watched) { w.Index = 1 }),
		"began with a clock":    watchLine(beganLine, func(w *history.Watched) { w.At = 1 }),
		"reset at no index":     watchLine(resetLine, func(w *history.Watched) { w.Index = 0 }),
		"event with an error":   watchLine(acquiredLine, func(w *history.Watched) { w.Error = "why" }),
		"event without key":     watchLine(acquiredLine, func(w *history.Watched) { w.Key = "" }),
		"event without owner":   watchLine(acquiredLine, func(w *history.Watched) { w.Owner = "" }),
		"event without epoch":   watchLine(acquiredLine, func(w *history.Watched) { w.Epoch = 0 }),
		"event without expiry":  watchLine(acquiredLine, func(w *history.Watched) { w.LeaseUntil = 0 }),
		"event without index":   watchLine(acquiredLine, func(w *history.Watched) { w.Index = 0 }),
		"event without clock":   watchLine(acquiredLine, func(w *history.Watched) { w.At = 0 }),
		"event of unknown kind": watchLine(acquiredLine, func(w *history.Watched) { w.Event = "borrowed" }),
		"rejection without an error": watchLine(acquiredLine, func(w *history.Watched) {
			*w = history.Watched{Watcher: w.Watcher, Seq: w.Seq, Renewals: true, Index: 11, Mark: history.WatchRejected}
		}),
		"rejection with a clock": watchLine(acquiredLine, func(w *history.Watched) {
			*w = history.Watched{
				Watcher:  w.Watcher,
				Seq:      w.Seq,
				Renewals: true,
				Index:    11,
				At:       w.At,
				Error:    "why",
				Mark:     history.WatchRejected,
			}
		}),
	}
	for mark, line := range lines {
		for what, add := range extraFields {
			cases[mark+" with "+what] = watchLine(line, add)
		}
	}
	return cases
}

// Indexes of the first watcher's entries in goodRun.
const (
	beganLine    = iota // the watch begins
	resetLine           // a listing of the current records begins
	acquiredLine        // the event of the grant to "a"
	renewedLine         // the event of its renewal

	reachedLine = 10 // the watcher has received all events up to a log index
)

// watchLine edits entry i of the first watcher.
func watchLine(i int, change func(*history.Watched)) historyEdit {
	return func(r *history.Run) { change(&r.Watched[i]) }
}

// A "local view" is the period in which a holder considers its lease valid. It must end by the time that anyone has
// seen the lease end.
const (
	releaseOfASeen = 515 * ms  // watchers see that "a" has released
	grantToCSeen   = 3015 * ms // watchers see that "c" has replaced "b"
	expiryOfBSeen  = 1710 * ms // with the edit lateClockReading, a response shows the clock past the expiry of "b"

	// With only the edit heldAtTheEnd, nobody sees the lease of "b" end. The last response says that it has 980 ms
	// left, and the cluster clock may have paused from then until the run ends at 4000 ms.
	latestExpiryOfB = 4000*ms + 980*ms
)

// indexOfGrantToB is the log index at which "b" acquires the key in goodRun.
const indexOfGrantToB = 15

// endViewAt moves the end of a local view.
func endViewAt(view int, until time.Duration) historyEdit {
	return func(r *history.Run) { r.LocalViews[view].Until = until }
}

// overlongViews returns local views that last too long without overlapping another. They are the "local-views"
// cases of editedHistories, in violations_test.go.
func overlongViews() map[string]historyEdit {
	// The checker allows for rounding. Any excess over that is a violation, even of a nanosecond or two.
	const rounding, ns = ms, time.Nanosecond
	withoutViewOfC := func(r *history.Run) { r.LocalViews = r.LocalViews[:viewOfC] }
	outlastExpiry := endViewAt(viewOfB, expiryOfBSeen+rounding+2*ns)
	return map[string]historyEdit{
		"after a release":                  endViewAt(firstViewOfA, releaseOfASeen+rounding+ns),
		"after the next grant":             all(endViewAt(viewOfB, grantToCSeen+rounding+ns), withoutViewOfC),
		"beyond any possible response":     all(heldAtTheEnd, endViewAt(viewOfB, latestExpiryOfB+rounding+ns)),
		"past expiry on the cluster clock": all(heldAtTheEnd, outlastExpiry, lateClockReading),
		"after its end, renewed":           all(heldAtTheEnd, watchersSeeRenewalOfB(), outlastExpiry, lateClockReading),
	}
}

// watchersSeeRenewalOfB moves the expiry of "b" to 1655 ms, which is still before lateClockReading.
func watchersSeeRenewalOfB() historyEdit {
	return watch(bothWatchers, func(entries []history.Watched) []history.Watched {
		return slices.Insert(entries, len(entries)-1, history.Watched{
			Mark:       history.WatchEvent,
			Event:      "renewed",
			Key:        "k",
			Owner:      "b",
			Epoch:      2,
			LeaseUntil: at(1655 * ms),
			Floor:      1,
			Index:      indexOfGrantToB,
			At:         at(655 * ms),
		})
	})
}

// watchersBeginAfterGrantToB makes the watchers learn of "b" from a listing. They may have missed events of its
// lease, so the checker cannot know the last expiry.
func watchersBeginAfterGrantToB() historyEdit {
	return watch(bothWatchers, func(entries []history.Watched) []history.Watched {
		grant := entries[eventIndex(entries, lease.Acquired, 2)]
		return []history.Watched{
			{Mark: history.WatchBegan},
			{Mark: history.WatchReset, Index: indexOfGrantToB, At: at(605 * ms)},
			{Mark: history.WatchListed, Key: "k", Owner: "b", Epoch: 2, LeaseUntil: grant.LeaseUntil, Floor: 1},
		}
	})
}

// heldAtTheEnd removes the expiry of "b" and everything after it, so that the run ends while "b" still holds.
func heldAtTheEnd(r *history.Run) {
	removeLaterOps := all(without(cAcquires), without(cReleases), without(bReleasesTooLate), without(lastRead))
	removeLaterEvents := watch(bothWatchers, func(entries []history.Watched) []history.Watched {
		grantToB := eventIndex(entries, lease.Acquired, 2)
		end := history.Watched{Mark: history.WatchReached, Index: indexOfGrantToB, At: at(605 * ms)}
		return append(entries[:grantToB+1], end)
	})
	removeLaterOps(r)
	removeLaterEvents(r)
	r.LocalViews = r.LocalViews[:viewOfC]
	r.Writes = r.Writes[:writeOfC]
	r.Stored = r.Stored[:storedGrantC]
	const epoch, expiry, forgottenAtEpoch = 2, 1605 * ms, 1
	r.Records[0] = rec("b", epoch, expiry, forgottenAtEpoch)
}

// lateClockReading adds a clock reading past the expiry of "b", in a response about another key.
func lateClockReading(r *history.Run) {
	r.Ops = append(r.Ops, history.Op{
		ID:        11,
		Client:    "d",
		Kind:      history.Acquire,
		Key:       "other",
		Owner:     "d",
		TTL:       time.Second,
		RequestID: "d1",
		Attempts:  1,
		Call:      1700 * ms,
		Return:    expiryOfBSeen,
		Outcome:   history.OK,
		Changed:   true,
		Record:    lease.Record{Key: "other", Owner: "d", Epoch: 1, LeaseUntil: at(2705 * ms)},
		Now:       at(1705 * ms),
		Remaining: time.Second,
	})
}

// A local view may last as long as any response allows.
func TestLocalViewMayLastUntilExpiry(t *testing.T) {
	for name, edit := range map[string]historyEdit{
		"a grant that has not ended":       heldAtTheEnd,
		"to the last moment":               all(heldAtTheEnd, endViewAt(viewOfB, latestExpiryOfB)),
		"until the expiry is observed":     all(heldAtTheEnd, lateClockReading, endViewAt(viewOfB, expiryOfBSeen)),
		"until the release is observed":    endViewAt(firstViewOfA, releaseOfASeen),
		"until the next grant is observed": endViewAt(viewOfB, 3010*ms), // when the acquire of "c" returns

		"with incomplete events": all(heldAtTheEnd, endViewAt(viewOfB, 9*time.Second), watchersBeginAfterGrantToB()),
	} {
		run := goodRun()
		edit(&run)
		if v := runChecks(run, check.Options{}); v.Check("local-views").Status == check.Fail {
			t.Errorf("%s: want no local-views violation, got %s", name, v.Summary())
		}
	}
}

// addSecondPhase begins a second "phase". In each phase, a run injects faults, heals them, and records when each node
// recovers. goodRun has one phase, which is healed at 1700 ms, and lacks the recovery of n3.
//
// A run can be interrupted, so its last phase may lack a recovery. After this edit, the incomplete phase is no longer
// the last, which makes the history incomplete.
func addSecondPhase(r *history.Run) {
	r.Recoveries = append(r.Recoveries, history.Recovery{Node: "n1", Healed: 3500 * ms, Served: 3500 * ms})
}

// Missing data is neither a violation nor a pass.
func TestIncompleteHistoryIsUnknown(t *testing.T) {
	expectWellFormedStatus(t, check.Unknown, map[string]historyEdit{
		"an operation is missing":                 without(bReadsStale),
		"no nodes are named":                      func(r *history.Run) { r.Info.Nodes = nil },
		"a node is missing from an earlier phase": addSecondPhase,
	})
}

// These histories only look incomplete or malformed.
func TestUnusualHistoryIsWellFormed(t *testing.T) {
	const never = -1
	unchanged := func(*history.Run) {}
	completeFirstPhase := func(r *history.Run) {
		r.Recoveries = append(r.Recoveries, history.Recovery{Node: "n3", Healed: 1700 * ms, Served: never})
	}
	omitRequestID := func(o *history.Op) {
		o.RequestID = ""
		o.Attempts = 0
	}
	useOtherKey := func(o *history.Op) {
		o.Key = "l"
		o.Record.Key = "l"
	}
	expectWellFormedStatus(t, check.Pass, map[string]historyEdit{
		"no nodes and no node data": func(r *history.Run) {
			r.Info.Nodes = nil
			r.Digests = nil
			r.Recoveries = nil
		},
		"a node is missing from the last phase": unchanged, // goodRun has no recovery of n3
		"the earlier phase is complete":         all(addSecondPhase, completeFirstPhase),
		// Two empty IDs do not count as one ID that is used for two keys.
		"client-generated request IDs": all(
			op(aAcquires, omitRequestID),
			op(bAcquires, omitRequestID),
			op(bAcquires, useOtherKey),
		),
		"an invalid request": op(bRenewalTimesOut, func(o *history.Op) {
			o.Outcome = history.Invalid
			o.Epoch = 0
		}),
		"a position that is rejected": watch(oneWatcher, func(entries []history.Watched) []history.Watched {
			return append(entries, history.Watched{Mark: history.WatchRejected, Index: 18, Error: "of the future"})
		}),
	})
}

// expectWellFormedStatus applies each edit to a new goodRun, and compares the status of the "well-formed" check.
func expectWellFormedStatus(t *testing.T, want check.Status, edits map[string]historyEdit) {
	t.Helper()
	for name, edit := range edits {
		run := goodRun()
		edit(&run)
		if got := runChecks(run, check.Options{}).Check("well-formed"); got.Status != want {
			t.Errorf("%s: well-formed = %s, want %s: %+v", name, got.Status, want, got)
		}
	}
}
