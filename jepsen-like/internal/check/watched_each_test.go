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

var quietWatcher = []string{"w2"}

// onlyWatched removes all evidence except the watch entries.
func onlyWatched(r *history.Run) { r.Stored, r.Ops = nil, nil }

// listedLate makes the first watcher start with a listing after the first renewal.
func listedLate(listed ...history.Watched) historyEdit {
	return watch(oneWatcher, func(all []history.Watched) []history.Watched {
		i := eventIndex(all, lease.Forgotten, 1)
		begin := []history.Watched{{Mark: history.WatchBegan}, {Mark: history.WatchReset, Index: 12, At: at(305 * ms)}}
		return slices.Concat(begin, listed, all[i:])
	})
}

// addFullWatcher adds a watcher that receives the whole good run, with renewals.
func addFullWatcher(r *history.Run) {
	for _, w := range goodWatched() {
		if w.Watcher == "w1" {
			w.Watcher = "w3"
			r.Watched = append(r.Watched, w)
		}
	}
}

// Each comparison in the watch checker must report a violation independently.
func TestWatchViolations(t *testing.T) {
	held := history.Watched{Mark: history.WatchListed, Key: "k", Owner: "a", Epoch: 1, LeaseUntil: at(1305 * ms)}
	other := history.Watched{Mark: history.WatchListed, Key: "l", Owner: "a", Epoch: 1, LeaseUntil: at(1305 * ms)}
	heldWith := func(change func(*history.Watched)) history.Watched {
		w := held
		change(&w)
		return w
	}
	differs := func(kind lease.EventKind, epoch uint64, change func(*history.Watched)) historyEdit {
		return all(onlyWatched, watch(quietWatcher, altered(kind, epoch, change)))
	}
	again := func(kind lease.EventKind, epoch uint64, change func(*history.Watched)) historyEdit {
		return watch(oneWatcher, func(all []history.Watched) []history.Watched {
			i := eventIndex(all, kind, epoch)
			w := all[i]
			change(&w)
			return slices.Insert(all, i+1, w)
		})
	}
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
		"another event":                  {differs(lease.Expired, 2, func(w *history.Watched) { w.Event = "released" }), " where w"},
		"another key":                    {differs(lease.Expired, 2, func(w *history.Watched) { w.Key = "l" }), " where w"},
		"another owner":                  {differs(lease.Acquired, 2, func(w *history.Watched) { w.Owner = "z" }), " where w"},
		"another epoch":                  {differs(lease.Acquired, 3, func(w *history.Watched) { w.Epoch = 4 }), " where w"},
		"another expiry":                 {differs(lease.Acquired, 2, func(w *history.Watched) { w.LeaseUntil++ }), " where w"},
		"another floor":                  {differs(lease.Acquired, 2, func(w *history.Watched) { w.Floor = 0 }), " where w"},
		"another index":                  {differs(lease.Released, 3, func(w *history.Watched) { w.Index = 18 }), " where w"},
		"another clock":                  {differs(lease.Released, 3, func(w *history.Watched) { w.At++ }), " where w"},
		"second watcher misses an event": {all(onlyWatched, watch(quietWatcher, dropped(lease.Released, 3))), "w2 received nothing more up to"},
		"first watcher misses an event":  {all(onlyWatched, watch(oneWatcher, dropped(lease.Released, 3))), "w1 received nothing more up to"},
		"a watcher misses a renewal":     {all(watch(oneWatcher, dropped(lease.Renewed, 1)), addFullWatcher, onlyWatched), " where w"},

		"a position's clock":           {position(func(w *history.Watched) { w.At++ }), "inconsistent cluster clock"},
		"a position's clock decreases": {position(func(w *history.Watched) { w.Index, w.At = 19, at(3400*ms) }), "inconsistent cluster clock"},
		"a listing's clock":            {all(onlyWatched, func(r *history.Run) { r.Watched[1].At++ }), "inconsistent cluster clock"},
		"an event's clock":             {differs(lease.Released, 3, func(w *history.Watched) { w.At++ }), "inconsistent cluster clock"},
		"the stored clock":             {func(r *history.Run) { r.Stored[6].At++ }, "the stored history"},

		"not listed":                   {all(listedLate(), addFullWatcher), `lacks "k" at index 12`},
		"listed with the wrong expiry": {all(listedLate(heldWith(func(w *history.Watched) { w.LeaseUntil = at(1306 * ms) })), addFullWatcher), `has "k" at index 12`},
		"listed with a future floor":   {all(listedLate(heldWith(func(w *history.Watched) { w.Floor = 1 })), addFullWatcher), `has "k" at index 12`},
		"listed but never granted":     {all(listedLate(held, other), addFullWatcher), `has "l" at index 12`},

		"an expiry before the last renewal":       {watch(bothWatchers, altered(lease.Expired, 2, func(w *history.Watched) { w.LeaseUntil = at(1604 * ms) })), "a later expiry was acknowledged"},
		"twice":                                   {again(lease.Forgotten, 1, func(*history.Watched) {}), " twice"},
		"a renewal twice":                         {again(lease.Renewed, 1, func(*history.Watched) {}), "which is missing from the stored history"},
		"out of order by index":                   {again(lease.Acquired, 2, func(w *history.Watched) { w.Index = 14 }), " out of order"},
		"out of order by clock":                   {again(lease.Acquired, 2, func(w *history.Watched) { w.Index, w.At = 16, at(604*ms) }), " out of order"},
		"two clocks of an index":                  {again(lease.Acquired, 2, func(w *history.Watched) { w.At = at(606 * ms) }), " out of order"},
		"expiry after a change in the same entry": {again(lease.Acquired, 3, func(w *history.Watched) { w.Event, w.Key = "expired", "l" }), "after a change in the same entry"},
		"expiries out of order":                   {again(lease.Expired, 2, func(w *history.Watched) { w.Key, w.LeaseUntil = "l", at(1604*ms) }), "out of expiry order"},
		"expiry in the future":                    {watch(oneWatcher, altered(lease.Expired, 2, func(w *history.Watched) { w.LeaseUntil = at(3006 * ms) })), "the expiry is in the future"},
	} {
		run := goodRun()
		run.LocalViews, run.Writes = nil, nil
		c.edit(&run)
		found := check.Run(run, check.Options{PerKey: time.Second}).Check("watch")
		if !slices.ContainsFunc(found.Violations, func(v check.Violation) bool { return strings.Contains(v.Text, c.text) }) {
			t.Errorf("%s: no violation contains %q: %+v", name, c.text, found)
		}
	}
}

// A listing during the run matches the preceding events.
func TestListingMatchesEvents(t *testing.T) {
	run := goodRun()
	listedLate(history.Watched{Mark: history.WatchListed, Key: "k", Owner: "a", Epoch: 1, LeaseUntil: at(1305 * ms)})(&run)
	addFullWatcher(&run)
	if v := check.Run(run, check.Options{}); v.Status() != check.Pass {
		t.Error(v.Summary())
	}
}
