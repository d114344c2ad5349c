package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// The cases edit goodRun, in which "a" holds epoch 1 from 5 ms until its release at 505, "b" holds epoch 2 from
// 605 until it expires at 1605, and "c" holds epoch 3 from 3005 until its release at 3105. op changes one
// operation, without removes one, and all combines edits. at converts a time to the cluster clock, and rec
// takes an owner, an epoch, an expiry and a floor.

// editedLines returns malformed histories.
func editedLines() map[string]historyEdit {
	view := func(change func(*history.LocalView)) historyEdit {
		return func(r *history.Run) { change(&r.LocalViews[firstViewOfA]) }
	}
	fault := func(change func(*history.Fault)) historyEdit { return func(r *history.Run) { change(&r.Faults[0]) } }
	cases := map[string]historyEdit{
		"duplicate operation ID":              op(bReadsStale, func(o *history.Op) { o.ID = 6 }),
		"concurrent operations of one client": op(bReadsStale, func(o *history.Op) { o.Call = 429 * ms }),
		"an id of another key": add(history.Op{
			Client:    "d",
			Kind:      history.Acquire,
			Owner:     "c",
			TTL:       time.Second,
			RequestID: "c1",
			Call:      3400 * ms,
			Return:    3500 * ms,
			Outcome:   history.Unavailable,
		}),
		"local view ends before it starts": view(func(b *history.LocalView) { b.Until = b.From }),
		"local view with negative start":   view(func(b *history.LocalView) { b.From = -1 }),
		"local view without an epoch":      view(func(b *history.LocalView) { b.Epoch = 0 }),
		"local view without a holder":      view(func(b *history.LocalView) { b.Holder = "" }),
		"fault ends before it starts":      fault(func(f *history.Fault) { f.Until = f.From - 1 }),
		"fault with negative start":        fault(func(f *history.Fault) { f.From = -1 }),
		"operation on an unknown node":     op(bReadsStale, func(o *history.Op) { o.Node = "n4" }),
		"digest of an unknown node":        func(r *history.Run) { r.Digests[0].Node = "n4" },
		"recovery of an unknown node":      func(r *history.Run) { r.Recoveries[0].Node = "n4" },
		"watch on an unknown node":         func(r *history.Run) { r.Watched[2].Node = "n4" },
		"duplicate recovery":               func(r *history.Run) { r.Recoveries[1].Node = "n1" },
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
	cases["an id of another key"] = all(cases["an id of another key"], func(r *history.Run) {
		r.Ops[len(r.Ops)-1].Key = "other"
	})
	for what, change := range malformed() {
		cases["an operation with "+what] = change
	}

	for what, change := range malformedMarks() {
		cases[what] = change
	}
	return cases
}

// malformed returns edits that make one operation malformed.
func malformed() map[string]historyEdit {
	return map[string]historyEdit{
		"no ID":                          op(bReadsStale, func(o *history.Op) { o.ID = 0 }),
		"no client":                      op(bReadsStale, func(o *history.Op) { o.Client = "" }),
		"no key":                         op(bRenewalTimesOut, func(o *history.Op) { o.Key = "" }),
		"a negative call time":           op(aAcquires, func(o *history.Op) { o.Call = -1 }),
		"a return before its call":       op(bRenewalTimesOut, func(o *history.Op) { o.Return = o.Call - 1 }),
		"negative attempts":              op(bRenewalTimesOut, func(o *history.Op) { o.Attempts = -1 }),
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
		"an owner to read":               op(bReadsStale, func(o *history.Op) { o.Owner = "b" }),
		"an epoch to read":               op(bReadsStale, func(o *history.Op) { o.Epoch = 1 }),
		"a ttl to read":                  op(bReadsStale, func(o *history.Op) { o.TTL = 1 }),
		"an id to read":                  op(bReadsStale, func(o *history.Op) { o.RequestID = "b9" }),
		"a read that changes":            op(bReadsStale, func(o *history.Op) { o.Changed = true }),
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
		"no owner to acquire":         op(bIsRejected, func(o *history.Op) { o.Owner = "" }),
		"an epoch to acquire":         op(bIsRejected, func(o *history.Op) { o.Epoch = 1 }),
		"no ttl to acquire":           op(bIsRejected, func(o *history.Op) { o.TTL = 0 }),
		"no owner to renew":           op(bRenewalTimesOut, func(o *history.Op) { o.Owner = "" }),
		"no epoch to renew":           op(bRenewalTimesOut, func(o *history.Op) { o.Epoch = 0 }),
		"no ttl to renew":             op(bRenewalTimesOut, func(o *history.Op) { o.TTL = 0 }),
		"an id to renew":              op(bRenewalTimesOut, func(o *history.Op) { o.RequestID = "b9" }),
		"a renewal that is held":      op(aRenewsTooLate, func(o *history.Op) { o.Outcome = history.Held }),
		"a renewal that is exhausted": op(bRenewalTimesOut, func(o *history.Op) { o.Outcome = history.Exhausted }),
		"no owner to release":         op(bReleasesTooLate, func(o *history.Op) { o.Owner = "" }),
		"no epoch to release":         op(bReleasesTooLate, func(o *history.Op) { o.Epoch = 0 }),
		"a ttl to release":            op(bReleasesTooLate, func(o *history.Op) { o.TTL = 1 }),
		"an id to release":            op(bReleasesTooLate, func(o *history.Op) { o.RequestID = "b9" }),
		"a release that is held":      op(bReleasesTooLate, func(o *history.Op) { o.Outcome = history.Held }),
		"a release that is exhausted": op(bReleasesTooLate, func(o *history.Op) {
			o.Outcome = history.Exhausted
			o.Record = lease.Record{}
		}),
	}
}

// malformedMarks adds an invalid field to, or removes a required field from, each kind of watch entry.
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

// Entries of the first watcher.
const (
	beganLine = iota
	resetLine
	acquiredLine
	renewedLine

	reachedLine = 10
)

// watchLine edits entry i of the first watcher.
func watchLine(i int, change func(*history.Watched)) historyEdit {
	return func(r *history.Run) { change(&r.Watched[i]) }
}

// overlongViews returns local views that last too long without overlapping another.
//
// Each ends just after a limit plus 1 ms for rounding. Watchers see the release of "a" at 515 ms, and the grant
// to "c" at 3015. After heldAtTheEnd, "b" may have 980 ms left when the run ends at 4000, so the limit is 4980,
// or 1710 with lateClockReading.
func overlongViews() map[string]historyEdit {
	until := func(i int, until time.Duration) historyEdit {
		return func(r *history.Run) { r.LocalViews[i].Until = until }
	}
	return map[string]historyEdit{
		"after a release": until(firstViewOfA, 516*ms+1),
		"after the next grant": all(until(viewOfB, 3016*ms+1), func(r *history.Run) {
			r.LocalViews = r.LocalViews[:3]
		}),
		"beyond any possible response":     all(heldAtTheEnd, until(viewOfB, 4981*ms+1)),
		"past expiry on the cluster clock": all(heldAtTheEnd, until(viewOfB, 1711*ms+2), lateClockReading),
		"after its end, renewed": all(heldAtTheEnd, watch(bothWatchers, func(all []history.Watched) []history.Watched {
			return slices.Insert(all, len(all)-1, history.Watched{
				Mark:       history.WatchEvent,
				Event:      "renewed",
				Key:        "k",
				Owner:      "b",
				Epoch:      2,
				LeaseUntil: at(1655 * ms),
				Floor:      1,
				Index:      15,
				At:         at(655 * ms),
			})
		}), until(viewOfB, 1711*ms+2), lateClockReading),
	}
}

// heldAtTheEnd ends the good run while "b" still holds. The last clock reading is 625 ms, observed
// at 630 ms.
func heldAtTheEnd(r *history.Run) {
	all(without(cAcquires), without(cReleases), without(bReleasesTooLate), without(lastRead),
		watch(bothWatchers, func(all []history.Watched) []history.Watched {
			return append(all[:eventIndex(all, lease.Acquired, 2)+1], history.Watched{
				Mark:  history.WatchReached,
				Index: 15,
				At:    at(605 * ms),
			})
		}))(r)
	r.LocalViews = r.LocalViews[:3]
	r.Writes = r.Writes[:3]
	r.Stored = r.Stored[:5]
	r.Records[0] = rec("b", 2, 1605*ms, 1)
}

// lateClockReading adds a clock reading past the expiry of "b", observed at 1710 ms.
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
		Return:    1710 * ms,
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
		"a grant that has not ended": heldAtTheEnd,
		"to the last moment": all(heldAtTheEnd, func(r *history.Run) {
			r.LocalViews[viewOfB].Until = 4980 * ms
		}),
		"until the clock is seen past the expiry": all(heldAtTheEnd, lateClockReading, func(r *history.Run) {
			r.LocalViews[viewOfB].Until = 1710 * ms
		}),
		"with incomplete events": all(heldAtTheEnd,
			func(r *history.Run) { r.LocalViews[viewOfB].Until = 9 * time.Second },
			watch(bothWatchers, func(all []history.Watched) []history.Watched {
				i := eventIndex(all, lease.Acquired, 2)
				return []history.Watched{
					{Mark: history.WatchBegan},
					{Mark: history.WatchReset, Index: 15, At: at(605 * ms)},
					{
						Mark:       history.WatchListed,
						Key:        "k",
						Owner:      "b",
						Epoch:      2,
						LeaseUntil: all[i].LeaseUntil,
						Floor:      1,
					},
				}
			})),
		"until the release is observed":    func(r *history.Run) { r.LocalViews[firstViewOfA].Until = 515 * ms },
		"until the next grant is observed": func(r *history.Run) { r.LocalViews[viewOfB].Until = 3010 * ms },
	} {
		run := goodRun()
		edit(&run)
		if v := check.Run(run, check.Options{}); v.Check("local-views").Status == check.Fail {
			t.Errorf("%s: want no local-views violation, got %s", name, v.Summary())
		}
	}
}

// Missing data is neither a violation nor a pass.
func TestIncompleteHistoryIsUnknown(t *testing.T) {
	phase := func(r *history.Run) {
		r.Recoveries = append(r.Recoveries, history.Recovery{Node: "n1", Healed: 3500 * ms, Served: 3500 * ms})
	}
	for name, c := range map[string]struct {
		edit historyEdit
		want check.Status
	}{
		"an operation is missing": {without(bReadsStale), check.Unknown},
		"no nodes are named":      {func(r *history.Run) { r.Info.Nodes = nil }, check.Unknown},
		"no nodes and no node data": {func(r *history.Run) {
			r.Info.Nodes = nil
			r.Digests = nil
			r.Recoveries = nil
		}, check.Pass},
		"a node is missing from an earlier phase": {phase, check.Unknown},
		"a node is missing from the last phase":   {func(r *history.Run) {}, check.Pass},
		"the earlier phase is complete": {all(phase, func(r *history.Run) {
			r.Recoveries = append(r.Recoveries, history.Recovery{Node: "n3", Healed: 1700 * ms, Served: -1})
		}), check.Pass},
		"client-generated request IDs": {all(op(aAcquires, func(o *history.Op) {
			o.RequestID = ""
			o.Attempts = 0
		}), op(bAcquires, func(o *history.Op) {
			o.RequestID, o.Attempts, o.Key = "", 0, "l"
			o.Record.Key = "l"
		})), check.Pass},
		"an invalid request": {op(bRenewalTimesOut, func(o *history.Op) {
			o.Outcome = history.Invalid
			o.Epoch = 0
		}), check.Pass},
		"a position that is rejected": {watch(oneWatcher, func(all []history.Watched) []history.Watched {
			return append(all, history.Watched{Mark: history.WatchRejected, Index: 18, Error: "of the future"})
		}), check.Pass},
	} {
		run := goodRun()
		c.edit(&run)
		if got := check.Run(run, check.Options{}).Check("well-formed"); got.Status != c.want {
			t.Errorf("%s: well-formed = %s, want %s: %+v", name, got.Status, c.want, got)
		}
	}
}
