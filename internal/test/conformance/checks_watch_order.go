package conformance

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one. An expected
// entry or event has the form "KIND KEY OWNER EPOCH @MILLISECONDS", with the time counted from the first event in the
// list.
//
// An entry of the store's log can cause several events, which then have the same Index.
// t.markEnd grants a free key to sentinelOwner, and w.events and w.updates read up to that grant.
//
// A [claimant] sends requests as one owner for one key, and the number in granted(1) is the epoch. t.keys is the prefix
// of this check's keys, and t.all() requests all their events.

func orderChecks() []Check {
	return []Check{
		{"expiry events come first in an entry, ordered by time and key", reportsExpiriesFirst},
		{"the events of one log entry arrive in one update", reportsEntriesWhole},
		{"events match the history, in order", reportsHistory},
	}
}

// reportsExpiriesFirst lets six leases with different TTLs expire in one step of the clock, and then grants
// another key. The expiries must come first, sorted by TTL and then by key.
func reportsExpiriesFirst(t *checkRun) {
	start := t.watch(lease.WatchRequest{}).initialPosition()
	next := t.claimant("next").forKey(t.key("a")) // would come first if events were sorted by key alone
	for _, c := range []struct {
		key   string
		ttlMS int
	}{{"z", 200}, {"c", 300}, {"x", 200}, {"b", 400}, {"y", 200}, {"d", 100}} {
		t.claimant("o").forKey(t.key(c.key)).forTTL(time.Duration(c.ttlMS) * time.Millisecond).granted(1)
	}

	t.advance(400 * time.Millisecond)
	next.granted(1)
	t.markEnd(t.key("k"))
	// Watch all keys, because another client's entry may be the one that detects the expiries.
	var events []lease.Event
	for _, e := range t.watch(lease.WatchRequest{After: start}).events() {
		if strings.HasPrefix(e.Record.Key, t.keys) && (e.Kind == lease.Expired || e.Record.Owner == next.owner) {
			events = append(events, e)
		}
	}

	// An expiry has the time of the entry that detects it, not that of the lease's end, so all times are equal.
	t.wantSequence("events", t.describeEvents(events), []string{
		"expired d o 1 @0",
		"expired x o 1 @0",
		"expired y o 1 @0",
		"expired z o 1 @0",
		"expired c o 1 @0",
		"expired b o 1 @0",
		"acquired a next 1 @0",
	})
	// All events but the last are expiries, and must belong to one entry.
	for i := 1; t.err == nil && i < len(events)-1; i++ {
		equal(t, "index of an expiry event", events[i].Index, events[0].Index)
	}
}

// reportsEntriesWhole causes entries with three events: a batch of renewals, and the expiry of those leases.
// Neither a live watch nor one that resumes from before them may split an entry over two updates.
func reportsEntriesWhole(t *checkRun) {
	w := t.watch(t.all())
	start := w.initialPosition()
	var renewals []lease.RenewRequest
	for _, name := range []string{"c", "a", "b"} {
		c := t.claimant("o").forKey(t.key(name))
		c.granted(1)
		renewals = append(renewals, c.forTTL(ttl+time.Second).renewal(1))
	}
	t.batch(renewals...)
	t.advance(ttl + time.Second)
	t.markEnd(t.key("k"))

	replay := t.watch(lease.WatchRequest{Prefix: t.keys, Renewals: true, After: start})
	for name, watch := range map[string]*checkedWatch{"as it happens": w, "afterwards": replay} {
		largest := t.wantWholeEntries(name, watch.updates())
		equal(t, name+": maximum events per entry", largest, len(renewals))
	}
}

// wantWholeEntries expects no entry to span two updates. It returns the number of events of the largest entry.
func (t *checkRun) wantWholeEntries(name string, updates []lease.WatchUpdate) (largest int) {
	seen := map[uint64]int{}
	for _, u := range updates {
		for index, count := range countByIndex(u.Events) {
			if seen[index] > 0 {
				t.failf("%s: want the events of entry %d in one update, got %d and then %d",
					name, index, seen[index], count)
			}
			seen[index] = count
			largest = max(largest, count)
		}
	}
	return largest
}

func countByIndex(events []lease.Event) map[uint64]int {
	counts := map[uint64]int{}
	for _, e := range events {
		counts[e.Index]++
	}
	return counts
}

// mutateInRounds grants three keys in each round. The leases that are not released expire at the end of the round.
func (t *checkRun) mutateInRounds() {
	type actions struct{ renew, forget, release bool }
	rounds := [][3]actions{
		{{renew: true, release: true}, {forget: true, release: true}, {renew: true}},
		{{}, {renew: true}, {forget: true}},
		{{renew: true, release: true}, {release: true}, {renew: true}},
		{{forget: true}, {renew: true}, {}},
	}

	owner := 0
	for i, round := range rounds {
		epoch := uint64(i + 1)
		for key, then := range round {
			c := t.claimant(fmt.Sprintf("o%d", owner)).forKey(t.key(fmt.Sprint(key)))
			owner++
			c.granted(epoch)
			if then.renew {
				t.wantSuccess(c.forTTL(ttl + time.Second).renew(epoch))
			}
			if then.forget {
				t.wantSuccess(c.forget(epoch))
			}
			if then.release {
				t.wantSuccess(c.release(epoch))
			}
		}
		t.advance(ttl + time.Second)
	}
}

func reportsHistory(t *checkRun) {
	w := t.watch(t.all())
	w.awaitStart()
	t.mutateInRounds()
	t.markEnd(t.key("k"))

	var got, want []string
	for _, e := range w.events() {
		if e.Kind != lease.Expired { // the history has no expiries
			got = append(got, fmt.Sprintf("%d %s %s %s %d @%d %d",
				e.Index, e.Kind, e.Record.Key, e.Record.Owner, e.Record.Epoch, e.At.Millis(), e.Wall.UnixMilli()))
		}
	}

	for _, e := range t.history(lease.HistoryRequest{PageSize: lease.MaxPageSize}) {
		if e.Owner != sentinelOwner {
			want = append(want, fmt.Sprintf("%d %s %s %s %d @%d %d",
				e.Index, protocol.EventKindOf(e.Op), e.Key, e.Owner, e.Epoch, e.At.Millis(), e.Wall.UnixMilli()))
		}
	}
	t.wantSequence("events", got, want)
}
