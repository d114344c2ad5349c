package report

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file works out when each lease began and ended according to the cluster, which is called the store here.
// The timeline draws each lease as a bar. The cluster reports times on its own clock, as a [lease.Instant], so
// they must be converted to harness time, a [time.Duration] since the start of the run.

// storeBars returns, for each key, one bar per epoch. ownerIndex gives the number by which a bar refers to its
// owner.
//
// No single source has all grants, so it merges the responses to clients, the cluster's stored history, the
// watch events and the final records.
func storeBars(run history.Run, ownerIndex func(string) int) map[string][]bar {
	clock := newClockMap(run.Ops)
	tenures := map[string]map[uint64]*tenure{} // by key and epoch
	tenureOf := func(key string, epoch uint64) *tenure {
		if tenures[key] == nil {
			tenures[key] = map[uint64]*tenure{}
		}
		if tenures[key][epoch] == nil {
			tenures[key][epoch] = newTenure()
		}
		return tenures[key][epoch]
	}
	for _, op := range run.Ops {
		if op.Record.Epoch > 0 && op.Kind != history.GetStale {
			tenureOf(op.Key, op.Record.Epoch).addOp(op)
		}
	}

	for _, e := range run.Stored {
		tenureOf(e.Key, e.Epoch).addEntry(e, clock)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			tenureOf(w.Key, w.Epoch).addEvent(w)
		}
	}

	// A session extends its leases without events, so only the final record may have the last expiry.
	for _, r := range run.Records {
		if t := tenures[r.Key][r.Epoch]; t != nil {
			t.latestExpiry = max(t.latestExpiry, r.LeaseUntil)
		}
	}
	bars := map[string][]bar{}
	for _, key := range slices.Sorted(maps.Keys(tenures)) {
		bars[key] = barsOf(tenures[key], clock, ownerIndex)
	}
	return bars
}

// barsOf returns one bar for each epoch of a key. A bar is cut short where the next one begins.
func barsOf(tenures map[uint64]*tenure, clock clockMap, ownerIndex func(string) int) []bar {
	var bars []bar
	for _, epoch := range slices.Sorted(maps.Keys(tenures)) {
		t := tenures[epoch]
		// The bar begins at the grant or, if that time is unknown, when the epoch was first seen.
		b := bar{
			Owner: ownerIndex(t.owner),
			Epoch: epoch,
			From:  millis(t.firstSeen),
			Until: millis(clock.toHarnessTime(t.end())),
		}
		if t.grantedAt != 0 {
			b.From = millis(clock.toHarnessTime(t.grantedAt))
		}

		// The times are approximate, so make sure that bars do not overlap, or end before they begin.
		if n := len(bars); n > 0 && bars[n-1].Until > b.From {
			previous := &bars[n-1]
			previous.Until = max(previous.From, b.From)
		}
		b.Until = max(b.From, b.Until)
		bars = append(bars, b)
	}
	return bars
}

// tenure is what is known of one epoch of a key.
type tenure struct {
	owner        string
	firstSeen    time.Duration // harness time of the first observation
	grantedAt    lease.Instant // 0 if not known
	endedAt      lease.Instant // when it was released, evicted or seen to expire; 0 if not known
	latestExpiry lease.Instant // the latest that any source shows
}

func newTenure() *tenure { return &tenure{firstSeen: math.MaxInt64} }

// observe adds what every source shows: who had the epoch at a harness time, and until when.
func (t *tenure) observe(owner string, when time.Duration, expiry lease.Instant) {
	t.owner = owner
	t.firstSeen = min(t.firstSeen, when)
	t.latestExpiry = max(t.latestExpiry, expiry)
}

// addOp adds what the response to a client's operation shows.
func (t *tenure) addOp(op history.Op) {
	t.observe(op.Record.Owner, op.Return, op.Record.LeaseUntil)
	switch {
	case op.Outcome != history.OK || !op.Changed: // it neither began nor ended the lease
	case op.Kind == history.Acquire:
		t.grantedAt = op.Now
	case op.Kind == history.Release || op.Kind == history.EvictNow:
		t.endedAt = op.Now
	}
}

// addEntry adds an entry of the stored history. An entry does not say when the lease expires, so it extends the bar
// only up to the entry's own time.
func (t *tenure) addEntry(e lease.HistoryEntry, clock clockMap) {
	t.observe(e.Owner, clock.toHarnessTime(e.At), e.At)
	switch e.Op {
	case lease.OpAcquire:
		t.grantedAt = e.At
	case lease.OpRelease:
		t.endedAt = e.At
	}
}

// addEvent adds a watch event. For a lease of the holder library, whose requests the harness does not record, the
// events show the expiries.
func (t *tenure) addEvent(w history.Watched) {
	t.observe(w.Owner, w.When, w.LeaseUntil)
	switch {
	case w.Event == lease.Acquired.String():
		t.grantedAt = w.At
	case w.LeaseUntil <= w.At: // the lease had ended by the time of the event
		t.endedAt = w.LeaseUntil
	}
}

// end returns the cluster time at which the bar ends.
func (t *tenure) end() lease.Instant {
	if t.endedAt != 0 {
		return t.endedAt
	}
	return t.latestExpiry
}
