package leasetest

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. [checkRun] explains how to read one.
// An expected entry or event has the form "KIND KEY OWNER EPOCH @MILLISECONDS".

func orderChecks() []Check {
	return []Check{
		{"expiry events come first in an entry, ordered by time and key", reportsEndsFirst},
		{"the events of one log entry arrive in one update", reportsEntriesWhole},
		{"events match the history, in order", reportsHistory},
	}
}

func reportsEndsFirst(t *checkRun) {
	at := t.watch(lease.WatchRequest{}).initialPosition()
	next := t.claimant("next").forKey(t.key("a")) // would come first if events were sorted by key alone
	for _, c := range []struct {
		key string
		ttl time.Duration
	}{{"z", 200}, {"c", 300}, {"x", 200}, {"b", 400}, {"y", 200}, {"d", 100}} {
		t.claimant("o").forKey(t.key(c.key)).forTTL(c.ttl * time.Millisecond).granted(1)
	}

	t.advance(400 * time.Millisecond)
	next.granted(1)
	t.markEnd(t.key("k"))
	// Watch all keys, because another client's entry may be the one that detects the expiries.
	var ends []lease.Event
	for _, e := range t.watch(lease.WatchRequest{After: at}).events() {
		if strings.HasPrefix(e.Record.Key, t.keys) && (e.Kind == lease.Expired || e.Record.Owner == next.owner) {
			ends = append(ends, e)
		}
	}

	t.wantSequence("events", t.describeEvents(ends), []string{
		"expired d o 1 @0",
		"expired x o 1 @0",
		"expired y o 1 @0",
		"expired z o 1 @0",
		"expired c o 1 @0",
		"expired b o 1 @0",
		"acquired a next 1 @0",
	})
	for i := 1; t.err == nil && i < len(ends)-1; i++ {
		equal(t, "index of an expiry event", ends[i].Index, ends[0].Index)
	}
}

func reportsEntriesWhole(t *checkRun) {
	w := t.watch(t.all())
	at := w.initialPosition()
	var renewals []lease.RenewRequest
	for _, name := range []string{"c", "a", "b"} {
		c := t.claimant("o").forKey(t.key(name))
		c.granted(1)
		renewals = append(renewals, c.forTTL(ttl+time.Second).renewal(1))
	}
	t.batch(renewals...)
	t.advance(ttl + time.Second)
	t.markEnd(t.key("k"))

	replay := t.watch(lease.WatchRequest{Prefix: t.keys, Renewals: true, After: at})
	for name, w := range map[string]*checkedWatch{"as it happens": w, "afterwards": replay} {
		entries := map[uint64]int{}
		most := 0
		for _, u := range w.updates() {
			reported := map[uint64]int{}
			for _, e := range u.Events {
				reported[e.Index]++
				most = max(most, reported[e.Index])
			}
			for index, n := range reported {
				if entries[index] > 0 {
					t.failf("%s: want the events of entry %d in one update, got %d and then %d",
						name, index, entries[index], n)
				}
				entries[index] = n
			}
		}
		equal(t, name+": maximum events per entry", most, len(renewals))
	}
}

func reportsHistory(t *checkRun) {
	w := t.watch(t.all())
	w.initialPosition()

	// Grant three keys four times each, with a mix of renewals, forgets, releases and expiries.
	for i := range 12 {
		c := t.claimant(fmt.Sprintf("o%d", i)).forKey(t.key(fmt.Sprint(i % 3)))
		epoch := uint64(i/3 + 1)
		c.granted(epoch)
		if i%2 == 0 {
			t.wantSuccess(c.forTTL(ttl + time.Second).renew(epoch))
		}
		if i%4 == 1 {
			t.wantSuccess(c.forget(epoch))
		}
		if i%3 == 2 {
			t.advance(ttl + time.Second)
		} else if i%6 < 2 {
			t.wantSuccess(c.release(epoch))
		}
	}

	t.markEnd(t.key("k"))
	var got, want []string
	for _, e := range w.events() {
		if e.Kind != lease.Expired {
			got = append(got, fmt.Sprintf("%d %s %s %s %d @%d %d",
				e.Index, e.Kind, e.Record.Key, e.Record.Owner, e.Record.Epoch, e.At.Millis(), e.Wall.UnixMilli()))
		}
	}

	for _, e := range t.history(lease.HistoryRequest{PageSize: lease.MaxPageSize}) {
		if e.Owner != sentinelOwner {
			want = append(want, fmt.Sprintf("%d %s %s %s %d @%d %d",
				e.Index, lease.EventKindOf(e.Op), e.Key, e.Owner, e.Epoch, e.At.Millis(), e.Wall.UnixMilli()))
		}
	}
	t.wantSequence("events", got, want)
}
