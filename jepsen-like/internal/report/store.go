package report

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// storeBars returns the bars that the report's timeline draws for each key: one for each grant, as the store
// saw it. No single source has all grants, so it merges the responses, the stored history, the watch events and
// the final records. A bar ends at the latest observed expiry, the release or the next grant.
func storeBars(run history.Run, owner func(string) int) map[string][]bar {
	clock := clockOf(run.Ops)
	keys := map[string]map[uint64]*tenure{}
	tenureOf := func(key string, epoch uint64) *tenure {
		if keys[key] == nil {
			keys[key] = map[uint64]*tenure{}
		}
		if keys[key][epoch] == nil {
			keys[key][epoch] = &tenure{}
		}
		return keys[key][epoch]
	}
	for _, op := range run.Ops {
		if op.Record.Epoch > 0 && op.Kind != history.GetStale {
			tenureOf(op.Key, op.Record.Epoch).addOp(op)
		}
	}

	for _, e := range run.Stored {
		tenureOf(e.Key, e.Epoch).addEntry(e)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			tenureOf(w.Key, w.Epoch).addEvent(w)
		}
	}

	for _, r := range run.Records {
		if t := keys[r.Key][r.Epoch]; t != nil { // a session extends a lease without an event
			t.until = max(t.until, r.LeaseUntil)
		}
	}
	bars := map[string][]bar{}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		bars[key] = barsOf(keys[key], clock, owner)
	}
	return bars
}

// barsOf returns one bar for each epoch of a key. A bar is cut short where the next one begins.
func barsOf(tenures map[uint64]*tenure, clock clock, owner func(string) int) []bar {
	var bars []bar
	for _, epoch := range slices.Sorted(maps.Keys(tenures)) {
		t := tenures[epoch]
		b := bar{Owner: owner(t.owner), Epoch: epoch, From: millis(t.seen), Until: millis(clock.moment(t.end()))}
		if t.granted != 0 {
			b.From = millis(clock.moment(t.granted))
		}
		if n := len(bars); n > 0 && bars[n-1].Until > b.From {
			bars[n-1].Until = max(bars[n-1].From, b.From)
		}
		b.Until = max(b.From, b.Until)
		bars = append(bars, b)
	}
	return bars
}

// tenure is what is known of one epoch of a key.
type tenure struct {
	owner    string
	seen     time.Duration // harness time of the first observation
	granted  lease.Instant // 0 if not known
	released lease.Instant // 0 if not known
	until    lease.Instant // latest observed expiry
}

func (t *tenure) addOp(op history.Op) {
	if t.owner == "" || op.Return < t.seen {
		t.seen = op.Return
	}
	t.owner = op.Record.Owner
	t.until = max(t.until, op.Record.LeaseUntil)
	switch {
	case op.Outcome != history.OK || !op.Changed:
	case op.Kind == history.Acquire:
		t.granted = op.Now
	case op.Kind == history.Release || op.Kind == history.EvictNow:
		t.released = op.Now
	}
}

func (t *tenure) addEntry(e lease.HistoryEntry) {
	t.owner = e.Owner
	t.until = max(t.until, e.At)
	switch e.Op {
	case lease.OpAcquire:
		t.granted = e.At
	case lease.OpRelease:
		t.released = e.At
	}
}

// addEvent supplies the expiry of a holder's lease, whose responses are not recorded.
func (t *tenure) addEvent(w history.Watched) {
	if t.owner == "" {
		t.seen = w.When
	}
	t.owner = w.Owner
	t.until = max(t.until, w.LeaseUntil)
	switch {
	case w.Event == lease.Acquired.String():
		t.granted = w.At
	case w.LeaseUntil <= w.At:
		t.released = w.LeaseUntil
	}
}

func (t *tenure) end() lease.Instant {
	if t.released != 0 {
		return t.released
	}
	return t.until
}

// clock maps cluster time to harness time by extrapolating from the preceding response.
type clock []sample

// sample is the cluster time in a response, and the harness time at which the response arrived.
type sample struct {
	now    lease.Instant
	moment time.Duration
}

func clockOf(ops []history.Op) clock {
	var c clock
	for _, op := range ops {
		if op.Outcome == history.OK && op.Kind != history.GetStale && op.Now != 0 {
			c = append(c, sample{op.Now, op.Return})
		}
	}
	slices.SortFunc(c, func(a, b sample) int {
		if a.now != b.now {
			return cmp.Compare(a.now, b.now)
		}
		return cmp.Compare(a.moment, b.moment)
	})
	return c
}

// moment returns the harness time at which the cluster clock showed now.
//
// For example, if a response with the cluster time 50 s arrived at 2 s, then 50.3 s maps to 2.3 s, or to the
// arrival of the next sample if that is earlier.
func (c clock) moment(now lease.Instant) time.Duration {
	if len(c) == 0 {
		return 0
	}
	i := sort.Search(len(c), func(i int) bool { return c[i].now > now })
	if i > 0 && c[i-1].now == now {
		// Of several samples with exactly this time, use the first.
		i = sort.Search(len(c), func(i int) bool { return c[i].now >= now }) + 1
	}
	before := c[max(i-1, 0)]
	moment := before.moment + now.Sub(before.now)
	if i < len(c) {
		moment = min(moment, max(c[i].moment, before.moment)) // the clock may have lost time between them
	}
	return max(0, moment)
}
