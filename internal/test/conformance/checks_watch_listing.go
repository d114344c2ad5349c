package conformance

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A watch with Sync begins with a listing of the current records, and continues with events. Each check below is listed
// with the rule that it verifies. The package comment explains how to read one. These checks also use:
//
//	w.listing()     reads the listing of the watch w; its field at is the position from which to resume
//	t.markEnd(key)  grants a free key to a special owner, which marks the end of the events to read
//	w.events()      returns the events before that mark
//
// An expected event has the form "KIND KEY OWNER EPOCH @MILLISECONDS".

func listingChecks() []Check {
	return []Check{
		{"a watch can begin with a listing of the state at a position", listsTheState},
		{"applying events to a listing yields the current state", followsTheListing},
		{"a held-only watch listing omits free keys", listsWhatIsHeld},
		{"a single-key watch lists only that key, if it exists", listsOneKey},
		{"a resumed watch skips the listing if its events are retained", listsNothingIfItIsKept},
	}
}

// readWithList reads the current records with [lease.Store.List], for comparison with the listing of a watch.
func (t *checkRun) readWithList(selection lease.Selection) listing {
	l := listing{records: map[string]lease.Record{}}
	req := lease.ListRequest{Prefix: t.keys, Selection: selection, PageSize: lease.MaxPageSize}
	for {
		page, err := do(t, fmt.Sprintf("list %.20q", req.PageToken), func() (lease.ListPage, error) {
			return t.subject.Store.List(t.ctx, req)
		})
		if err != nil {
			t.failf("want a page, got %w", err)
			return l
		}
		for _, result := range page.Results {
			l.records[result.Record.Key] = result.Record
		}
		l.now = page.Now
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			return l
		}
	}
}

// sameRecords expects got to have the records of want.
func (t *checkRun) sameRecords(got, want listing) {
	for key, r := range want.records {
		t.sameRecord("the listed record", got.records[key], r)
	}
	equal(t, "number of listed records", len(got.records), len(want.records))
}

// populate creates six keys with different histories. Four are held afterwards: "ab" is released, and "ended" has
// expired.
func (t *checkRun) populate() {
	for i, name := range []string{"a", "a/b", "ab", "b", "é"} {
		c := t.claimant("o").forKey(t.key(name)).with(map[string]string{"n": fmt.Sprint(i)})
		c.granted(1)
		switch name {
		case "a/b":
			t.wantSuccess(c.release(1))
			t.claimant("p").forKey(c.key).granted(2)
		case "ab":
			t.wantSuccess(c.forget(1))
			t.wantSuccess(c.release(1))
		case "b":
			t.wantSuccess(c.forTTL(ttl + time.Second).renew(1))
		}
	}
	t.claimant("o").forKey(t.key("ended")).forTTL(time.Second).granted(1)
	t.advance(2 * time.Second)
}

// listsTheState expects the listing of a watch to equal that of List, and no event to repeat a listed change.
func listsTheState(t *checkRun) {
	t.populate()
	w := t.watch(lease.WatchRequest{Prefix: t.keys, Sync: true})
	got := w.listing()
	want := t.readWithList(lease.AllRecords)
	equal(t, "number of records", len(want.records), 6)
	t.sameRecords(got, want)
	equal(t, "time of the listing (ms)", got.now.Millis(), want.now.Millis())

	// No events follow the listing, neither in this watch nor in one that resumes at its position.
	t.markEnd(t.key("k"))
	t.wantSequence("events", t.describeEvents(w.events()), nil)
	resumed := t.watch(lease.WatchRequest{Prefix: t.keys, After: got.at})
	t.wantSequence("events after the position of the listing", t.describeEvents(resumed.events()), nil)
}

// followsTheListing takes a listing, makes more changes, and applies their events to the listing, as a cache
// would.
func followsTheListing(t *checkRun) {
	const many = 120 // more than a Memory lists in one update
	for i := range many {
		t.claimant("o").forKey(t.key(fmt.Sprint(i))).granted(1)
	}
	w := t.watch(lease.WatchRequest{Prefix: t.keys, Sync: true, Renewals: true})
	l := w.listing()
	equal(t, "number of listed records", len(l.records), many)

	// Add keys, and change some of the listed ones: renew one, and release and reacquire its neighbor.
	t.populate()
	for _, i := range []int{0, 7, many - 2} {
		renewed := t.claimant("o").forKey(t.key(fmt.Sprint(i)))
		reacquired := t.claimant("o").forKey(t.key(fmt.Sprint(i + 1)))
		t.wantSuccess(renewed.renew(1))
		t.wantSuccess(reacquired.release(1))
		reacquired.granted(2)
	}

	// Applying the events to the old listing must give the current records.
	want := t.readWithList(lease.AllRecords)
	t.markEnd(t.key("k"))
	for _, e := range w.events() {
		if e.Kind == lease.Renewed { // such an event omits the attributes, so keep the known ones
			t.wantAttributes(lease.Result{Record: e.Record}, nil)
			e.Record.Attributes = l.records[e.Record.Key].Attributes
		}
		l.records[e.Record.Key] = e.Record
	}
	t.sameRecords(l, want)
}

// listsWhatIsHeld expects HeldOnly to filter the listing, but not the events after it.
func listsWhatIsHeld(t *checkRun) {
	t.populate()
	w := t.watch(lease.WatchRequest{Prefix: t.keys, Sync: true, Selection: lease.HeldOnly})
	want := t.readWithList(lease.HeldOnly)
	equal(t, "number of records", len(want.records), 4)
	t.sameRecords(w.listing(), want)

	// "ab" was free, and so not listed, but its events arrive.
	ab := t.claimant("p").forKey(t.key("ab"))
	t.wantSuccess(ab.acquire())
	t.wantSuccess(ab.release(2))
	t.markEnd(t.key("k"))
	t.wantSequence("events", t.describeEvents(w.events()), []string{"acquired ab p 2 @0", "released ab p 2 @0"})
}

func listsOneKey(t *checkRun) {
	t.populate()
	// n is the expected number of records: "a" is held, "a/" does not exist, and "ab" is free but has a record.
	for name, n := range map[string]int{"a": 1, "a/": 0, "ab": 1} {
		key := t.key(name)
		got := t.watch(lease.WatchRequest{Key: key, Sync: true}).listing()
		equal(t, fmt.Sprintf("number of records of %q", name), len(got.records), n)
		if n > 0 {
			t.sameRecord("the listed record", got.records[key], t.claimant("o").forKey(key).read().Record)
		}
	}
}

// listsNothingIfItIsKept resumes a watch with Sync at a position from before a release. The store still has the events
// since then, so it must send the release instead of a new listing.
func listsNothingIfItIsKept(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	at := t.watch(lease.WatchRequest{Key: a.key, Sync: true}).listing().at
	t.wantSuccess(a.release(1))
	t.markEnd(a.key)
	w := t.watch(lease.WatchRequest{Key: a.key, Sync: true, After: at})
	var got []lease.Event
	for _, u := range w.updates() {
		if u.Reset || u.Synced {
			t.failf("want no listing, got %+v", u)
		}
		got = append(got, u.Events...)
	}
	t.wantSequence("events", t.describeEvents(got), []string{"released k a 1 @0"})
}
