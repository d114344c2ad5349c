package check_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// The watch checker must notice when a cluster loses, repeats, reorders or invents an event. Each test case takes
// goodRun, a valid history of the key "k", and makes an edit that simulates such a bug.
//
// goodRun has two watchers. w1 receives all events, and the "quiet" w2 all except renewals. They receive:
//
//	index  ms    entry
//	10     0     a listing of all keys (WatchReset), which is empty
//	11     5     "a" acquires epoch 1
//	12     305   "a" renews it (w1 only)
//	13     405   "a" forgets it, which sets the key's "floor" to 1: its data up to epoch 1 is erased
//	14     505   "a" releases it
//	15     605   "b" acquires epoch 2
//	16     3005  epoch 2 is reported as expired (it ran out at 1605), and "c" acquires epoch 3
//	17     3105  "c" releases it
//	18     3500  a "position" (WatchReached), which confirms that all events up to this index have arrived
//
// These helpers are in fixture_test.go:
//
//	without(id)                       removes a client's operation
//	all(edits...)                     combines edits
//	at(time)                          that time on the cluster clock
//	rec(owner, epoch, expiry, floor)  a record of "k"

// goodWatched returns the entries of both watchers, as in the table above.
func goodWatched() []history.Watched {
	event := func(index uint64, kind lease.EventKind, r lease.Record, clock time.Duration) history.Watched {
		return history.Watched{
			Mark:       history.WatchEvent,
			Event:      kind.String(),
			Key:        r.Key,
			Owner:      r.Owner,
			Epoch:      r.Epoch,
			LeaseUntil: r.LeaseUntil,
			Floor:      r.ForgottenAtEpoch,
			Index:      index,
			At:         at(clock * ms),
		}
	}
	all := []history.Watched{
		{Mark: history.WatchBegan},
		{Mark: history.WatchReset, Index: 10, At: at(0)},
		event(11, lease.Acquired, rec("a", 1, 1005*ms, 0), 5),
		event(12, lease.Renewed, rec("a", 1, 1305*ms, 0), 305),
		event(13, lease.Forgotten, rec("a", 1, 1305*ms, 1), 405),
		event(14, lease.Released, rec("a", 1, 505*ms, 1), 505),
		event(15, lease.Acquired, rec("b", 2, 1605*ms, 1), 605),
		event(16, lease.Expired, rec("b", 2, 1605*ms, 1), 3005),
		event(16, lease.Acquired, rec("c", 3, 4005*ms, 1), 3005),
		event(17, lease.Released, rec("c", 3, 3105*ms, 1), 3105),
		{Mark: history.WatchReached, Index: 18, At: at(3500 * ms)},
	}
	quiet := slices.DeleteFunc(slices.Clone(all), func(w history.Watched) bool {
		return w.Event == lease.Renewed.String()
	})
	return append(receivedBy("w1", all), receivedBy("w2", quiet)...)
}

// receivedBy sets the watcher, sequence number and time of each entry. An entry arrives 10 ms after it happened, but
// never before the previous one.
func receivedBy(watcher string, all []history.Watched) []history.Watched {
	var when time.Duration
	entries := slices.Clone(all)
	for i := range entries {
		w := &entries[i]
		if w.At > 0 {
			when = max(when, w.At.Sub(at(0))+10*ms)
		}
		w.Watcher = watcher
		w.Renewals = watcher == "w1"
		w.Seq = i + 1
		w.When = when
	}
	return entries
}

// entriesEdit changes what one watcher has received. For example, this hides the release of epoch 3 from w1:
//
//	watch(oneWatcher, dropped(lease.Released, 3))
type entriesEdit func([]history.Watched) []history.Watched

// watch edits the entries of the named watchers.
func watch(names []string, change entriesEdit) historyEdit {
	return func(r *history.Run) {
		var all []history.Watched
		for _, name := range []string{"w1", "w2"} {
			ownEntries := slices.DeleteFunc(slices.Clone(r.Watched), func(w history.Watched) bool {
				return w.Watcher != name
			})
			if slices.Contains(names, name) {
				ownEntries = change(ownEntries)
			}
			all = append(all, receivedBy(name, ownEntries)...)
		}
		r.Watched = all
	}
}

// The arguments with which watch edits w1, w2, or both.
var (
	oneWatcher   = []string{"w1"}
	quietWatcher = []string{"w2"}
	bothWatchers = []string{"w1", "w2"}
)

// eventIndex returns where in the slice the event with the given kind and epoch is. This is not its log index.
func eventIndex(all []history.Watched, kind lease.EventKind, epoch uint64) int {
	return slices.IndexFunc(all, func(w history.Watched) bool { return w.Event == kind.String() && w.Epoch == epoch })
}

// dropped removes the event with that kind and epoch.
func dropped(kind lease.EventKind, epoch uint64) entriesEdit {
	return func(all []history.Watched) []history.Watched {
		i := eventIndex(all, kind, epoch)
		return slices.Delete(all, i, i+1)
	}
}

// altered changes the event with that kind and epoch.
func altered(
	kind lease.EventKind,
	epoch uint64,
	change func(*history.Watched),
) entriesEdit {
	return func(all []history.Watched) []history.Watched {
		change(&all[eventIndex(all, kind, epoch)])
		return all
	}
}

// editedWatches returns edits that the watch checker must reject. TestEditedHistoriesAreCaught runs them, and accepts
// any violation. TestWatchViolations, below, asks for specific ones.
func editedWatches() map[string]historyEdit {
	// after finds the event with that kind and epoch, and inserts a second event with the same record behind it. w
	// gives the new event's kind, and optionally its log index and time.
	after := func(kind lease.EventKind, epoch uint64, w history.Watched) entriesEdit {
		return func(all []history.Watched) []history.Watched {
			i := eventIndex(all, kind, epoch)
			inserted := all[i]
			inserted.Event = w.Event
			if w.Index > 0 {
				inserted.Index = w.Index
				inserted.At = w.At
			}
			return slices.Insert(all, i+1, inserted)
		}
	}
	// swapped exchanges the renewal and the forget of epoch 1.
	swapped := func(all []history.Watched) []history.Watched {
		i := eventIndex(all, lease.Forgotten, 1)
		all[i-1], all[i] = all[i], all[i-1]
		return all
	}
	return map[string]historyEdit{
		"a gap":                                watch(oneWatcher, dropped(lease.Forgotten, 1)),
		"a gap for all watchers":               watch(bothWatchers, dropped(lease.Forgotten, 1)),
		"a renewal is missing":                 watch(oneWatcher, dropped(lease.Renewed, 1)),
		"the last is missing for all watchers": watch(bothWatchers, dropped(lease.Released, 3)),
		"a duplicate": watch(oneWatcher,
			after(lease.Renewed, 1, history.Watched{Event: "renewed"})),
		"out of order":                          watch(oneWatcher, swapped),
		"an expiry is missing":                  watch(oneWatcher, dropped(lease.Expired, 2)),
		"an expiry is missing for all watchers": watch(bothWatchers, dropped(lease.Expired, 2)),
		// Without "c", the expiry of epoch 2 is the last event. Only the position at 3500 ms shows that it is overdue.
		"the last expiry is missing for all watchers": all(
			without(cAcquires),
			without(cReleases),
			without(bReleasesTooLate),
			without(lastRead),
			func(r *history.Run) {
				r.Stored = r.Stored[:storedGrantC]
				r.Records[0] = rec("b", 2, 1605*ms, 1)
			},
			watch(bothWatchers, func(all []history.Watched) []history.Watched {
				return slices.Delete(all, eventIndex(all, lease.Expired, 2), eventIndex(all, lease.Released, 3)+1)
			}),
		),
		"an expiry twice": watch(bothWatchers,
			after(lease.Expired, 2, history.Watched{Event: "expired"})),
		"an expiry after a release": watch(bothWatchers, after(lease.Released, 1, history.Watched{
			Event: "expired",
			Index: 15,
			At:    at(605 * ms),
		})),
		"an expiry after the last release": watch(bothWatchers, after(lease.Released, 3, history.Watched{
			Event: "expired",
			Index: 18,
			At:    at(3200 * ms),
		})),
		"an expiry too early": watch(bothWatchers, altered(lease.Expired, 2, func(w *history.Watched) {
			w.Index = 15
			w.At = at(1604 * ms)
		})),
		"another expiry": watch(oneWatcher, altered(lease.Expired, 2, func(w *history.Watched) {
			w.LeaseUntil = at(1606 * ms)
		})),
		"another epoch": watch(oneWatcher, altered(lease.Forgotten, 1, func(w *history.Watched) {
			w.Epoch = 2
		})),
		"another epoch for all watchers": watch(bothWatchers, altered(lease.Acquired, 3, func(w *history.Watched) {
			w.Epoch = 4
		})),
		"another owner": watch(bothWatchers, altered(lease.Acquired, 2, func(w *history.Watched) {
			w.Owner = "z"
		})),
		"another index": watch(bothWatchers, altered(lease.Released, 3, func(w *history.Watched) {
			w.Index = 18
		})),
		"invented": watch(bothWatchers,
			after(lease.Acquired, 2, history.Watched{Event: "released"})),
		"a position that is rejected": watch(oneWatcher, func(all []history.Watched) []history.Watched {
			return append(all, history.Watched{Mark: history.WatchRejected, Index: 18, Error: "of the future"})
		}),
		"event delivered after its position": watch(bothWatchers, func(all []history.Watched) []history.Watched {
			i := eventIndex(all, lease.Released, 3)
			return slices.Insert(all, i, history.Watched{Mark: history.WatchReached, Index: 17, At: at(3105 * ms)})
		}),
	}
}

// watchNearMisses returns valid watch histories that resemble violations. TestNearMissesPass runs them.
func watchNearMisses() map[string]historyEdit {
	// listing makes a watcher start at index 15, with listed in place of the events up to there.
	listing := func(listed history.Watched) entriesEdit {
		return func(all []history.Watched) []history.Watched {
			i := eventIndex(all, lease.Expired, 2)
			return append([]history.Watched{
				{Mark: history.WatchBegan}, {Mark: history.WatchReset, Index: 15, At: at(605 * ms)}, listed,
			}, all[i:]...)
		}
	}
	held := history.Watched{
		Mark:       history.WatchListed,
		Key:        "k",
		Owner:      "b",
		Epoch:      2,
		LeaseUntil: at(1605 * ms),
		Floor:      1,
	}
	return map[string]historyEdit{
		"a watcher lists during the run": watch(oneWatcher, func(all []history.Watched) []history.Watched {
			held.Watcher = "w1"
			return listing(held)(all)
		}),
		"a watcher disconnects and resumes": watch(bothWatchers, func(all []history.Watched) []history.Watched {
			return slices.Insert(all, eventIndex(all, lease.Released, 1), history.Watched{
				Mark:  history.WatchReached,
				Index: 13,
				At:    at(405 * ms),
			})
		}),
		"history is trimmed, and watched":       func(r *history.Run) { r.Stored = r.Stored[storedGrantB:] },
		"a key is created after the final read": lateKey(3550 * ms),
	}
}

// lateKey shows the watchers a new key at 3610 ms, which the final records lack.
func lateKey(finalRead time.Duration) historyEdit {
	return all(
		func(r *history.Run) { r.Info.FinalRead = finalRead },
		watch(bothWatchers, func(all []history.Watched) []history.Watched {
			return append(all, history.Watched{
				Mark: history.WatchEvent, Event: lease.Acquired.String(), Index: 19, At: at(3600 * ms),
				Key: "late", Owner: "guest", Epoch: 1, LeaseUntil: at(4600 * ms),
			}, history.Watched{Mark: history.WatchReached, Index: 19, At: at(3600 * ms)})
		}),
	)
}

func TestKeyThatWasWatchedBeforeTheFinalReadMustRemain(t *testing.T) {
	for _, finalRead := range []time.Duration{0, 3700 * ms} {
		run := goodRun()
		lateKey(finalRead)(&run)
		if verdict := runChecks(run, check.Options{}); !strings.Contains(verdict.Summary(), "has no matching event") {
			t.Errorf("read at %v: got %s", finalRead, verdict.Summary())
		}
	}
}

// onlyWatched removes the operations and the stored history, so that the checker can only compare the watchers.
func onlyWatched(r *history.Run) {
	r.Stored = nil
	r.Ops = nil
}

// listedLate makes w1 start at index 12, with a listing of the given records in place of the events up to there.
func listedLate(listed ...history.Watched) historyEdit {
	return watch(oneWatcher, func(all []history.Watched) []history.Watched {
		i := eventIndex(all, lease.Forgotten, 1)
		begin := []history.Watched{{Mark: history.WatchBegan}, {Mark: history.WatchReset, Index: 12, At: at(305 * ms)}}
		return slices.Concat(begin, listed, all[i:])
	})
}

// addFullWatcher adds a watcher that receives the whole good run, with renewals. The checker needs it as a reference
// for the renewals and listings of w1, because w2 sees no renewals.
func addFullWatcher(r *history.Run) {
	for _, w := range goodWatched() {
		if w.Watcher == "w1" {
			w.Watcher = "w3"
			r.Watched = append(r.Watched, w)
		}
	}
}

// An edit often breaks several rules, so one rule could stop working unnoticed. Each case therefore has a part of the
// message of the rule that it aims at.
func TestWatchViolations(t *testing.T) {
	const watchersDisagree = " where w" // as in "w1 received X where w2 received Y"
	held := history.Watched{Mark: history.WatchListed, Key: "k", Owner: "a", Epoch: 1, LeaseUntil: at(1305 * ms)}
	other := history.Watched{Mark: history.WatchListed, Key: "l", Owner: "a", Epoch: 1, LeaseUntil: at(1305 * ms)}
	heldWith := func(change func(*history.Watched)) history.Watched {
		w := held
		change(&w)
		return w
	}
	// differs changes an event for w2 only.
	differs := func(kind lease.EventKind, epoch uint64, change func(*history.Watched)) historyEdit {
		return all(onlyWatched, watch(quietWatcher, altered(kind, epoch, change)))
	}
	// duplicate gives w1 a changed copy of an event, after the original.
	duplicate := func(kind lease.EventKind, epoch uint64, change func(*history.Watched)) historyEdit {
		return watch(oneWatcher, func(all []history.Watched) []history.Watched {
			i := eventIndex(all, kind, epoch)
			w := all[i]
			change(&w)
			return slices.Insert(all, i+1, w)
		})
	}
	// position changes the last entry of w2, which says how far it has come.
	position := func(change func(*history.Watched)) historyEdit {
		return watch(quietWatcher, func(all []history.Watched) []history.Watched {
			change(&all[len(all)-1])
			return all
		})
	}
	for name, c := range map[string]struct {
		edit historyEdit
		text string
	}{
		// All watchers must receive the same events.
		"another event": {
			differs(lease.Expired, 2, func(w *history.Watched) { w.Event = "released" }),
			watchersDisagree,
		},
		"another key": {
			differs(lease.Expired, 2, func(w *history.Watched) { w.Key = "l" }),
			watchersDisagree,
		},
		"another owner": {
			differs(lease.Acquired, 2, func(w *history.Watched) { w.Owner = "z" }),
			watchersDisagree,
		},
		"another epoch": {
			differs(lease.Acquired, 3, func(w *history.Watched) { w.Epoch = 4 }),
			watchersDisagree,
		},
		"another expiry": {
			differs(lease.Acquired, 2, func(w *history.Watched) { w.LeaseUntil++ }),
			watchersDisagree,
		},
		"another floor": {
			differs(lease.Acquired, 2, func(w *history.Watched) { w.Floor = 0 }),
			watchersDisagree,
		},
		"another index": {
			differs(lease.Released, 3, func(w *history.Watched) { w.Index = 18 }),
			watchersDisagree,
		},
		"another clock": {differs(lease.Released, 3, func(w *history.Watched) { w.At++ }), watchersDisagree},
		"second watcher misses an event": {
			all(onlyWatched, watch(quietWatcher, dropped(lease.Released, 3))),
			"w2 received nothing more up to",
		},
		"first watcher misses an event": {
			all(onlyWatched, watch(oneWatcher, dropped(lease.Released, 3))),
			"w1 received nothing more up to",
		},
		"a watcher misses a renewal": {
			all(watch(oneWatcher, dropped(lease.Renewed, 1)), addFullWatcher, onlyWatched),
			watchersDisagree,
		},

		// All sources must agree on the cluster time of a log index, and that time must not decrease. Each case changes
		// it in one source. Watched[1] is the listing of w1.
		"a position's clock": {position(func(w *history.Watched) { w.At++ }), "inconsistent cluster clock"},
		"a position's clock decreases": {position(func(w *history.Watched) {
			w.Index = 19
			w.At = at(3400 * ms)
		}), "inconsistent cluster clock"},
		"a listing's clock": {all(onlyWatched, func(r *history.Run) {
			r.Watched[1].At++
		}), "inconsistent cluster clock"},
		"an event's clock": {
			differs(lease.Released, 3, func(w *history.Watched) { w.At++ }),
			"inconsistent cluster clock",
		},
		"the stored clock": {func(r *history.Run) { r.Stored[storedReleaseC].At++ }, "the stored history"},

		// A listing at index 12 must contain exactly one record: the one in the variable held.
		"not listed": {all(listedLate(), addFullWatcher), `lacks "k" at index 12`},
		"listed with the wrong expiry": {
			all(listedLate(heldWith(func(w *history.Watched) { w.LeaseUntil = at(1306 * ms) })), addFullWatcher),
			`has "k" at index 12`,
		},
		"listed with a future floor": {
			all(listedLate(heldWith(func(w *history.Watched) { w.Floor = 1 })), addFullWatcher),
			`has "k" at index 12`,
		},
		"listed but never granted": {all(listedLate(held, other), addFullWatcher), `has "l" at index 12`},

		// Each event must arrive once, in order, and with a possible expiry.
		"an expiry before the last renewal": {
			watch(bothWatchers, altered(lease.Expired, 2, func(w *history.Watched) { w.LeaseUntil = at(1604 * ms) })),
			"a later expiry was acknowledged",
		},
		"twice": {duplicate(lease.Forgotten, 1, func(*history.Watched) {}), " twice"},
		"a renewal twice": {
			duplicate(lease.Renewed, 1, func(*history.Watched) {}),
			"which is missing from the stored history",
		},
		"out of order by index": {
			duplicate(lease.Acquired, 2, func(w *history.Watched) { w.Index = 14 }),
			" out of order",
		},
		"out of order by clock": {duplicate(lease.Acquired, 2, func(w *history.Watched) {
			w.Index = 16
			w.At = at(604 * ms)
		}), " out of order"},
		"two clocks of an index": {
			duplicate(lease.Acquired, 2, func(w *history.Watched) { w.At = at(606 * ms) }),
			" out of order",
		},
		"expiry after a change in the same entry": {duplicate(lease.Acquired, 3, func(w *history.Watched) {
			w.Event = "expired"
			w.Key = "l"
		}), "after a change in the same entry"},
		"expiries out of order": {duplicate(lease.Expired, 2, func(w *history.Watched) {
			w.Key = "l"
			w.LeaseUntil = at(1604 * ms)
		}), "out of expiry order"},
		"expiry in the future": {
			watch(oneWatcher, altered(lease.Expired, 2, func(w *history.Watched) { w.LeaseUntil = at(3006 * ms) })),
			"the expiry is in the future",
		},
	} {
		run := goodRun()
		run.LocalViews = nil
		run.Writes = nil
		c.edit(&run)
		found := runChecks(run, check.Options{PerKey: time.Second}).Check("watch")
		if !hasViolation(found, c.text) {
			t.Errorf("%s: no violation contains %q: %+v", name, c.text, found)
		}
	}
}

// A listing during the run matches the preceding events.
func TestListingMatchesEvents(t *testing.T) {
	run := goodRun()
	listedLate(history.Watched{
		Mark:       history.WatchListed,
		Key:        "k",
		Owner:      "a",
		Epoch:      1,
		LeaseUntil: at(1305 * ms),
	})(&run)
	addFullWatcher(&run)
	if v := runChecks(run, check.Options{}); v.Status() != check.Pass {
		t.Error(v.Summary())
	}
}
