package check_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
	"github.com/leasenode/leasenode/lease"
)

// The checkers must notice when a cluster gets an administrative operation wrong. Each test case takes adminRun, a
// valid history, makes one edit that simulates such a bug, and expects a certain violation. The operations are:
//
//	Evict            forbids renewals, so that the lease expires (a "graceful" eviction)
//	EvictNow         ends the lease at once (an "immediate" eviction)
//	Forget           sets the key's "floor", the epoch up to which its data is erased
//	Retire           deletes the record of a free key, unless it has a floor
//	RetireWithFloor  deletes the record even then
//
// The helpers are in fixture_test.go and watched_test.go:
//
//	op(id, change), without(id)           change or remove an operation
//	all(edits...)                         combines edits
//	watch(watchers, edit)                 edits what those watchers received
//	dropped, altered(kind, epoch, ...)    remove or change one event
//	at(time)                              that time on the cluster clock
//	rec(owner, epoch, expiry, floor)      a record of key "k"
//	entry(index, op, owner, epoch, time)  an entry of the history that the cluster stores

// adminRun is a valid run in which the operator "o" acts on key "k":
//
//	epoch 1  "a" is evicted gracefully, and its lease expires.
//	epoch 2  "b" is evicted immediately. It does not know, so its local view may overlap the next one.
//	epoch 3  "c" sets a floor and releases the key, which is then retired.
//	epoch 4  "a" acquires the key again.
//
// "b" also acquires the new key "l". It gets epoch 4, because a new key starts above the highest retired epoch.
func adminRun() history.Run {
	run := goodRun()
	run.Ops = adminOps()
	run.Faults = nil
	// A local view is the interval in which a holder believes that it owns the key.
	run.LocalViews = []history.LocalView{
		{Holder: "a", Key: "k", Epoch: 1, From: 10 * ms, Until: 800 * ms},
		{Holder: "b", Key: "k", Epoch: 2, From: 1110 * ms, Until: 1900 * ms},
		{Holder: "c", Key: "k", Epoch: 3, From: 1410 * ms, Until: 1500 * ms},
		{Holder: "a", Key: "k", Epoch: 4, From: 1910 * ms, Until: 2200 * ms},
	}
	// The holders write to a resource that checks their epochs. It rejects the late write of the evicted "b".
	run.Writes = []history.Write{
		{Seq: 1, Holder: "a", Key: "k", Token: 1, At: 300 * ms, Accepted: true},
		{Seq: 2, Holder: "c", Key: "k", Token: 3, At: 1420 * ms, Accepted: true},
		{Seq: 3, Holder: "b", Key: "k", Token: 2, At: 1430 * ms},
		{Seq: 4, Holder: "a", Key: "k", Token: 4, At: 1920 * ms, Accepted: true},
	}
	// The retirement has deleted the key's earlier entries from the stored history.
	retire := entry(18, lease.OpRetire, "c", 3, 1705*ms)
	retire.By = "o"
	other := entry(20, lease.OpAcquire, "b", 4, 2005*ms)
	other.Key = "l"
	run.Stored = []lease.HistoryEntry{
		retire,
		entry(19, lease.OpAcquire, "a", 4, 1905*ms),
		other,
		entry(21, lease.OpRelease, "a", 4, 2205*ms),
	}
	run.Records = []lease.Record{rec("a", 4, 2205*ms, 0), {Key: "l", Owner: "b", Epoch: 4, LeaseUntil: at(3005 * ms)}}
	run.Recoveries = nil
	run.Watched = adminWatched()
	return run
}

func evicted(r lease.Record) lease.Record {
	r.Evicted = true
	return r
}

// The IDs of the operations in adminOps, in order.
const (
	firstGrant = iota + 1
	gracefulEviction
	renewalAfterEviction
	secondGrant
	immediateEviction
	thirdGrant
	forgetOfThird
	releaseOfThird
	retireRejectedForFloor
	retireWithFloor
	readAfterRetirement
	grantAfterRetirement
	grantOfNewKey
	retireRejectedAsHeld
	lastRelease
	staleReadOfEviction
)

// adminOps returns the operations of adminRun. Each is applied 5 ms after its call, and the TTL is 1 s.
func adminOps() []history.Op {
	free := lease.Record{Key: "k"}
	other := lease.Record{Key: "l", Owner: "b", Epoch: 4, LeaseUntil: at(3005 * ms)}
	ops := []history.Op{
		{
			Client:    "a",
			Kind:      history.Acquire,
			Call:      0,
			Record:    rec("a", 1, 1005*ms, 0),
			Remaining: time.Second,
			Changed:   true,
		},
		{
			Client:    "o",
			Kind:      history.Evict,
			Epoch:     1,
			Call:      100 * ms,
			Record:    evicted(rec("a", 1, 1005*ms, 0)),
			Remaining: 900 * ms,
			Changed:   true,
		},
		{
			Client:    "a",
			Kind:      history.Renew,
			Epoch:     1,
			Call:      200 * ms,
			Outcome:   history.Lost,
			Record:    evicted(rec("a", 1, 1005*ms, 0)),
			Remaining: 800 * ms,
		},
		{
			Client:    "b",
			Kind:      history.Acquire,
			Call:      1100 * ms,
			Record:    rec("b", 2, 2105*ms, 0),
			Remaining: time.Second,
			Changed:   true,
		},
		{
			Client:  "o",
			Kind:    history.EvictNow,
			Epoch:   2,
			Call:    1300 * ms,
			Record:  evicted(rec("b", 2, 1305*ms, 0)),
			Changed: true,
		},
		{
			Client:    "c",
			Kind:      history.Acquire,
			Call:      1400 * ms,
			Record:    rec("c", 3, 2405*ms, 0),
			Remaining: time.Second,
			Changed:   true,
		},
		{
			Client:    "c",
			Kind:      history.Forget,
			Epoch:     3,
			Call:      1450 * ms,
			Record:    rec("c", 3, 2405*ms, 3),
			Remaining: 950 * ms,
			Changed:   true,
		},
		{Client: "c", Kind: history.Release, Epoch: 3, Call: 1500 * ms, Record: rec("c", 3, 1505*ms, 3), Changed: true},
		{Client: "o", Kind: history.Retire, Call: 1600 * ms, Outcome: history.InUse, Error: "it has a floor"},
		{Client: "o", Kind: history.RetireWithFloor, Call: 1700 * ms, Record: rec("c", 3, 1505*ms, 3), Changed: true},
		{Client: "b", Kind: history.Get, Call: 1800 * ms, Record: free},
		{
			Client:    "a",
			Kind:      history.Acquire,
			Call:      1900 * ms,
			Record:    rec("a", 4, 2905*ms, 0),
			Remaining: time.Second,
			Changed:   true,
			RequestID: "a2",
		},
		{
			Client:    "b",
			Kind:      history.Acquire,
			Key:       "l",
			Call:      2000 * ms,
			Record:    other,
			Remaining: time.Second,
			Changed:   true,
			RequestID: "b2",
		},
		{
			Client:    "o",
			Kind:      history.Retire,
			Call:      2100 * ms,
			Outcome:   history.Held,
			Record:    rec("a", 4, 2905*ms, 0),
			Remaining: 800 * ms,
		},
		{Client: "a", Kind: history.Release, Epoch: 4, Call: 2200 * ms, Record: rec("a", 4, 2205*ms, 0), Changed: true},
		{
			Client: "b",
			Kind:   history.GetStale,
			Call:   2300 * ms,
			Record: evicted(rec("b", 2, 1305*ms, 0)),
			Now:    at(1400 * ms),
		},
	}
	// Fill in the fields that follow from the others.
	for i := range ops {
		o := &ops[i]
		o.ID = i + 1
		o.Attempts = 1
		o.Return = o.Call + 10*ms
		if o.Key == "" {
			o.Key = "k"
		}
		if o.Outcome == "" {
			o.Outcome = history.OK
		}
		if o.Outcome == history.OK && o.Now == 0 {
			o.Now = at(o.Call + 5*ms)
		}
		if !o.Kind.IsAdmin() && o.Kind.Op() != 0 {
			o.Owner = o.Client
		}
		if o.Kind == history.Acquire || o.Kind == history.Renew {
			o.TTL = time.Second
		}
		if o.Kind == history.Acquire && o.RequestID == "" {
			o.RequestID = o.Client + "1"
		}
	}
	return ops
}

// adminWatched returns what the watchers w1 and w2 receive in adminRun. The first argument of event is the log index,
// and the last is the event's time in milliseconds.
func adminWatched() []history.Watched {
	event := func(index uint64, kind lease.EventKind, r lease.Record, clock time.Duration) history.Watched {
		return history.Watched{
			Mark:       history.WatchEvent,
			Event:      kind.String(),
			Key:        r.Key,
			Owner:      r.Owner,
			Epoch:      r.Epoch,
			LeaseUntil: r.LeaseUntil,
			Floor:      r.ForgottenAtEpoch,
			Evicted:    r.Evicted,
			Index:      index,
			At:         at(clock * ms),
		}
	}
	all := []history.Watched{
		{Mark: history.WatchBegan},
		{Mark: history.WatchReset, Index: 10, At: at(0)},
		event(11, lease.Acquired, rec("a", 1, 1005*ms, 0), 5),
		event(12, lease.Evicted, evicted(rec("a", 1, 1005*ms, 0)), 105),
		event(13, lease.Expired, evicted(rec("a", 1, 1005*ms, 0)), 1105),
		event(13, lease.Acquired, rec("b", 2, 2105*ms, 0), 1105),
		event(14, lease.Evicted, evicted(rec("b", 2, 1305*ms, 0)), 1305),
		event(15, lease.Acquired, rec("c", 3, 2405*ms, 0), 1405),
		event(16, lease.Forgotten, rec("c", 3, 2405*ms, 3), 1455),
		event(17, lease.Released, rec("c", 3, 1505*ms, 3), 1505),
		event(18, lease.Retired, rec("c", 3, 1505*ms, 3), 1705),
		event(19, lease.Acquired, rec("a", 4, 2905*ms, 0), 1905),
		event(20, lease.Acquired, lease.Record{Key: "l", Owner: "b", Epoch: 4, LeaseUntil: at(3005 * ms)}, 2005),
		event(21, lease.Released, rec("a", 4, 2205*ms, 0), 2205),
		{Mark: history.WatchReached, Index: 22, At: at(2500 * ms)},
	}
	return append(receivedBy("w1", all), receivedBy("w2", all)...)
}

// readOfTheNextGrant turns the rejected retire at 2100 ms into a read by "b". The read shows epoch 4 without a floor,
// which is valid only because RetireWithFloor has deleted floor 3.
func readOfTheNextGrant() historyEdit {
	return op(retireRejectedAsHeld, func(o *history.Op) {
		o.Client = "b"
		o.Kind = history.Get
		o.Outcome = history.OK
		o.Now = at(2105 * ms)
	})
}

// renumberOps closes the gaps that removed operations have left in the IDs.
func renumberOps(r *history.Run) {
	for i := range r.Ops {
		r.Ops[i].ID = i + 1
	}
}

// These edits are unusual, but valid, so no checker may object.
func TestAdminRunPasses(t *testing.T) {
	for name, edit := range map[string]historyEdit{
		"unchanged": func(*history.Run) {},
		// A watch begins with a listing of all keys. This one shows "k", and then takes it back with an empty record.
		"a listing retracts a concurrently retired key": watch(oneWatcher, func(all []history.Watched) []history.Watched {
			i := eventIndex(all, lease.Acquired, 4)
			return append([]history.Watched{
				{Mark: history.WatchBegan},
				{Mark: history.WatchReset, Index: 18, At: at(1705 * ms)},
				{Mark: history.WatchListed, Key: "k", Owner: "c", Epoch: 3, LeaseUntil: at(1505 * ms), Floor: 3},
				{Mark: history.WatchListed, Key: "k"},
			}, all[i:]...)
		}),
		"evicted in the millisecond in which the lease ends": all(
			op(gracefulEviction, func(o *history.Op) {
				o.Call = 1000 * ms
				o.Return = 1010 * ms
				o.Now = at(1005 * ms)
				o.Remaining = 0
			}),
			without(renewalAfterEviction),
			renumberOps,
			watch(bothWatchers, altered(lease.Evicted, 1, func(w *history.Watched) { w.At = at(1005 * ms) })),
		),
		"a retire returns after a read of the next grant": all(
			readOfTheNextGrant(),
			op(retireWithFloor, func(o *history.Op) {
				o.Return = 2150 * ms
			}),
		),
		"only admin operations are recorded": func(r *history.Run) {
			r.Ops = slices.DeleteFunc(r.Ops, func(o history.Op) bool { return !o.Kind.IsAdmin() })
			renumberOps(r)
		},
	} {
		run := adminRun()
		edit(&run)
		if v := runChecks(run, check.Options{}); v.Status() != check.Pass {
			t.Errorf("%s: want PASS, got %s", name, v.Summary())
		}
	}
}

// adminEdit is an invalid edit of adminRun. The checker named check must report a violation that contains text.
type adminEdit struct {
	edit        historyEdit
	check, text string
}

func TestAdminViolations(t *testing.T) {
	cases := adminResponseEdits()
	maps.Copy(cases, adminStoreEdits())
	maps.Copy(cases, adminEventEdits())
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run := adminRun()
			c.edit(&run)
			found := runChecks(run, check.Options{}).Check(c.check)
			if found.Status != check.Fail || !hasViolation(found, c.text) {
				t.Errorf("%s has no violation containing %q: %+v", c.check, c.text, found)
			}
		})
	}
}

// adminResponseEdits returns edits of responses and local views.
func adminResponseEdits() map[string]adminEdit {
	const notLinearizable = "not linearizable"
	return map[string]adminEdit{
		// Evictions.
		"an evicted lease is renewed": {op(renewalAfterEviction, func(o *history.Op) {
			o.Outcome = history.OK
			o.Changed = true
			o.Record = evicted(rec("a", 1, 1205*ms, 0))
			o.Now = at(205 * ms)
			o.Remaining = time.Second
		}), "linearizable", notLinearizable},
		"an eviction is not shown": {
			op(renewalAfterEviction, func(o *history.Op) { o.Record.Evicted = false }),
			"linearizable",
			notLinearizable,
		},
		"evicted at the wrong epoch": {op(gracefulEviction, func(o *history.Op) {
			o.Epoch = 2
		}), "linearizable", notLinearizable},
		"an immediate eviction is deferred": {op(immediateEviction, func(o *history.Op) {
			o.Record.LeaseUntil = at(2105 * ms)
			o.Remaining = 800 * ms
		}), "linearizable", notLinearizable},

		// Retirements.
		"retired while held": {op(retireRejectedAsHeld, func(o *history.Op) {
			o.Outcome = history.OK
			o.Changed = true
			o.Now = at(2105 * ms)
		}), "linearizable", notLinearizable},
		"retired, and still there": {
			op(readAfterRetirement, func(o *history.Op) { o.Record = rec("c", 3, 1505*ms, 3) }),
			"epochs",
			"after the key was retired",
		},
		"a read misses that it was retired": {
			op(readAfterRetirement, func(o *history.Op) { o.Record = rec("c", 3, 1505*ms, 3) }),
			"fresh-reads",
			"misses a retirement",
		},
		"a retired key restarts at epoch 1": {
			op(grantAfterRetirement, func(o *history.Op) { o.Record.Epoch = 1 }),
			"linearizable",
			notLinearizable,
		},
		"a retired key skips epochs": {
			op(grantAfterRetirement, func(o *history.Op) { o.Record.Epoch = 9 }),
			"linearizable",
			notLinearizable,
		},

		// Floors.
		"a floor survives": {
			op(grantAfterRetirement, func(o *history.Op) { o.Record.ForgottenAtEpoch = 3 }),
			"linearizable",
			notLinearizable,
		},
		"a plain retire removes a floor": {
			op(retireWithFloor, func(o *history.Op) { o.Kind = history.Retire }),
			"floor",
			"a plain retire removed",
		},
		"a read misses a floor that was not retired": {
			all(
				readOfTheNextGrant(),
				op(retireWithFloor, func(o *history.Op) {
					o.Kind = history.Retire
					o.Return = 2150 * ms
				}),
			),
			"fresh-reads", "misses a floor",
		},
		"a floor without a forget": {
			all(
				without(forgetOfThird),
				op(releaseOfThird, func(o *history.Op) { o.Record.ForgottenAtEpoch = 0 }),
				op(retireWithFloor, func(o *history.Op) {
					o.Record.ForgottenAtEpoch = 0
				}),
			),
			"floor", "no floor prevents it",
		},

		// The local views of "b" and "c" overlap from 1410 ms. Only an earlier, immediate eviction of epoch 2 excuses
		// that. The next four cases each take the excuse away.
		"overlap after a graceful eviction": {
			op(immediateEviction, func(o *history.Op) { o.Kind = history.Evict }),
			"exclusion",
			"two holders overlap",
		},
		"overlap after evicting an older epoch": {
			op(immediateEviction, func(o *history.Op) { o.Epoch = 1 }),
			"exclusion",
			"two holders overlap",
		},
		"overlap after evicting the newer epoch": {
			op(immediateEviction, func(o *history.Op) { o.Epoch = 3 }),
			"exclusion",
			"two holders overlap",
		},
		"overlap before the eviction": {
			op(immediateEviction, func(o *history.Op) { o.Call = 1450 * ms }),
			"exclusion",
			"two holders overlap",
		},

		// What the evicted holders believe and write. LocalViews[0] is that of epoch 1, and [1] that of epoch 2.
		"local view outlasts its lease": {
			func(r *history.Run) { r.LocalViews[1].Until = 2400 * ms },
			"local-views",
			"longer than any response",
		},
		"local view outlasts a graceful eviction": {
			func(r *history.Run) { r.LocalViews[0].Until = 1200 * ms },
			"local-views",
			"saw the lease end",
		},
		"the resource takes an evicted token": {
			func(r *history.Run) { r.Writes[2].Accepted = true },
			"fencing",
			"accepted token 2",
		},
		"a stale read of an eviction without a request": {op(staleReadOfEviction, func(o *history.Op) {
			o.Record = evicted(rec("c", 3, 2405*ms, 0))
			o.Remaining = 1005 * ms
		}), "stale-reads", "an eviction that was never requested"},

		// Operations that do not fit their kind.
		"evict with an owner": {
			op(gracefulEviction, func(o *history.Op) { o.Owner = "a" }),
			"well-formed",
			"do not match its kind",
		},
		"retire with an epoch": {
			op(retireWithFloor, func(o *history.Op) { o.Epoch = 3 }),
			"well-formed",
			"do not match its kind",
		},
		"a floor blocks retire-with-floor": {
			op(retireRejectedForFloor, func(o *history.Op) { o.Kind = history.RetireWithFloor }),
			"floor",
			"no floor prevents it",
		},
	}
}

// adminStoreEdits returns edits of the final state. Stored[0] is the retirement, Stored[1] the next grant of "k", and
// Stored[2] the grant of "l". Records[0] is the record of "k".
func adminStoreEdits() map[string]adminEdit {
	return map[string]adminEdit{
		"retired by another": {
			func(r *history.Run) { r.Stored[0].By = "p" },
			"history",
			"which no operation accounts for",
		},
		"a retirement is missing": {
			func(r *history.Run) { r.Stored = r.Stored[1:] },
			"history",
			"not in the stored history",
		},
		"a retirement without a request": {without(retireWithFloor), "history", "which no operation accounts for"},
		"a lower epoch after it": {
			func(r *history.Run) { r.Stored[1].Epoch = 3 },
			"history",
			"must resume with a grant at a higher epoch",
		},
		"a new key skips epochs": {
			func(r *history.Run) { r.Stored[2].Epoch = 6 },
			"history",
			"where the highest retired epoch was 3",
		},
		"a new key reuses an epoch": {
			func(r *history.Run) { r.Stored[2].Epoch = 1 },
			"history",
			"where the highest retired epoch was 3",
		},
		"renewed after an eviction": {func(r *history.Run) {
			evict := entry(20, lease.OpEvict, "a", 4, 2010*ms)
			r.Stored = slices.Insert(r.Stored, 3, evict, entry(20, lease.OpRenew, "a", 4, 2010*ms))
		}, "history", "the history has renew"},
		"a retired record remains": {
			func(r *history.Run) { r.Records[0] = rec("c", 3, 1505*ms, 3) },
			"durability",
			"acknowledged, but lost",
		},
		"a record remains after its retired event": {all(
			without(retireWithFloor),
			without(grantAfterRetirement),
			without(lastRelease),
			func(r *history.Run) {
				r.Records[0] = rec("c", 3, 1505*ms, 3)
			},
			watch(bothWatchers, func(all []history.Watched) []history.Watched {
				return slices.DeleteFunc(all, func(w history.Watched) bool { return w.Key == "k" && w.Epoch == 4 })
			}),
		), "durability", "saw the key retired"},
		"final record evicted without an event": {
			func(r *history.Run) { r.Records[0].Evicted = true },
			"durability",
			"has no matching event",
		},
	}
}

// adminEventEdits returns edits of watch events.
func adminEventEdits() map[string]adminEdit {
	watchEdit := func(change entriesEdit, text string) adminEdit {
		return adminEdit{watch(bothWatchers, change), "watch", text}
	}
	// after inserts a changed copy of an event behind the original.
	after := func(kind lease.EventKind, epoch uint64, change func(*history.Watched)) entriesEdit {
		return func(all []history.Watched) []history.Watched {
			i := eventIndex(all, kind, epoch)
			w := all[i]
			change(&w)
			return slices.Insert(all, i+1, w)
		}
	}
	return map[string]adminEdit{
		"an eviction is missing": watchEdit(dropped(lease.Evicted, 1), "missed an acknowledged change"),
		"a retirement is missing": watchEdit(dropped(lease.Retired, 3),
			"missed an entry of the stored history"),
		"eviction event without the evicted flag": watchEdit(altered(lease.Evicted, 1,
			func(w *history.Watched) { w.Evicted = false }), "not marked as evicted"),
		"an eviction changes the expiry": watchEdit(altered(lease.Evicted, 1,
			func(w *history.Watched) { w.LeaseUntil = at(900 * ms) }), "it was held until"),
		"evicted twice": watchEdit(after(lease.Evicted, 1,
			func(w *history.Watched) { w.LeaseUntil++ }), "evicted already"),
		"renewed after an eviction": watchEdit(after(lease.Evicted, 1,
			func(w *history.Watched) { w.Event = "renewed" }), "its owner was evicted"),
		"expiry after an immediate eviction": watchEdit(after(lease.Evicted, 2, func(w *history.Watched) {
			w.Event = "expired"
			w.Index = 15
			w.At = at(1405 * ms)
		}), "ended by an eviction"),
		"retired while held": watchEdit(after(lease.Acquired, 4,
			func(w *history.Watched) { w.Event = "retired" }), "no event ended the lease"),
		"epoch reused": watchEdit(altered(lease.Acquired, 4, func(w *history.Watched) { w.Epoch = 3 }),
			"the previous epoch was 0"),
		"restored without a request": watchEdit(altered(lease.Retired, 3,
			func(w *history.Watched) { w.Event = "restored" }), "no backup was restored"),
		"granted as evicted": watchEdit(altered(lease.Acquired, 2,
			func(w *history.Watched) { w.Evicted = true }), "a new grant cannot be evicted"),
		"a listing retains a retired key": {all(
			watch(oneWatcher, func(all []history.Watched) []history.Watched {
				i := eventIndex(all, lease.Acquired, 4)
				return append([]history.Watched{
					{Mark: history.WatchBegan},
					{Mark: history.WatchReset, Index: 18, At: at(1705 * ms)},
					{Mark: history.WatchListed, Key: "k", Owner: "c", Epoch: 3, LeaseUntil: at(1505 * ms), Floor: 3},
				}, all[i:]...)
			}),
			alsoRenewals,
		), "watch", `has "k" at index 18`},
	}
}

// alsoRenewals declares that w2 receives renewals, as w1 does. Only then does the checker know that w2 has seen every
// change, and can compare the listing of w1 with the events of w2.
func alsoRenewals(r *history.Run) {
	for i := range r.Watched {
		r.Watched[i].Renewals = true
	}
}

// Each case generates random histories from a store in which one rule is disabled. Not every history runs into the bug,
// so it is enough that the checkers reject one.
func TestAdminRuleViolationsAreCaught(t *testing.T) {
	const seeds = 12
	for _, rule := range []historytest.Rule{
		historytest.NoRenewalOfTheEvicted,
		historytest.ImmediateEvictionEnds,
		historytest.EvictionAtEndWaits,
		historytest.BaseEpoch,
		historytest.HeldStays,
		historytest.FloorStays,
		historytest.RetiredIsGone,
		historytest.EvictionIsKept,
	} {
		t.Run(string(rule), func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(seeds) {
				run := historytest.Generate(historytest.Setup{
					Seed:      seed,
					Clients:   6,
					Keys:      []string{"a", "b"},
					Length:    30 * time.Second,
					Loss:      5,
					Attempts:  1,
					Operators: true,
					Without:   rule,
				})
				var by []string
				for _, c := range runChecks(run, check.Options{}).Checks {
					if c.Status == check.Fail {
						by = append(by, c.Name)
					}
				}
				if len(by) > 0 {
					t.Logf("caught with seed %d by %s", seed, strings.Join(by, ", "))
					return
				}
			}
			t.Errorf("not caught with any of %d seeds", seeds)
		})
	}
}
