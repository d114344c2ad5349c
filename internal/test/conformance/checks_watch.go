package conformance

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.
// An expected entry or event has the form "KIND KEY OWNER EPOCH @MILLISECONDS".
//
// A check cannot wait for events that never come, so it ends the stream with a known event:
//
//	w := t.watch(t.all())  // starts a watch
//	w.awaitStart()         // waits until the watch is running
//	a.granted(1)           // causes events
//	t.markEnd(key)         // grants a free key to a special owner
//	w.events()             // returns all events before that grant

func eventChecks() []Check {
	return []Check{
		{"a watch reports each change with its record, index and time", reportsChanges},
		{"a watch omits rejected operations and no-ops", watchOmitsNoOps},
		{"a watch reports renewals that do not extend the lease", reportsRenewals},
		{"a watch reports renewals only on request", reportsRenewalsOnRequest},
		{"a watch filters by key or byte prefix", watchesByBytes},
		{"an unreleased lease produces one event when it expires", expiresOnce},
		{"a delayed release is followed by an expiry", expiresAfterTheDelay},
		{"each lease of an expired session produces one event", sessionExpiresEachKey},
	}
}

// all returns a request to watch all keys of the run.
func (t *checkRun) all() lease.WatchRequest {
	return lease.WatchRequest{Prefix: t.keys, Renewals: true}
}

func reportsChanges(t *checkRun) {
	w := t.watch(t.all())
	w.awaitStart()
	a := t.claimant("a").with(map[string]string{"addr": "h:1", "v": "é"})
	b := t.claimant("b")
	var results []lease.Result // the record and time that each event must have
	expectEvent := func(result lease.Result) { results = append(results, result) }
	expectEvent(a.granted(1))

	t.advance(time.Second)
	expectEvent(t.wantSuccess(a.renew(1)))
	expectEvent(t.wantSuccess(a.forget(1)))
	t.advance(time.Second)
	expectEvent(t.wantSuccess(a.release(1)))
	granted := b.granted(2)
	expectEvent(granted)

	t.advance(ttl)
	expired := granted // the expiry event has the same record, at the time of its expiry
	expired.Now = granted.Record.LeaseUntil
	expectEvent(expired)
	t.markEnd(a.key)
	got := w.events()
	t.wantSequence("events", t.describeEvents(got), []string{
		"acquired k a 1 @0",
		"renewed k a 1 @1000",
		"forgotten k a 1 @1000",
		"released k a 1 @2000",
		"acquired k b 2 @2000",
		"expired k b 2 @12000",
	})

	if t.err != nil {
		return
	}
	for i, e := range got {
		t.sameRecord(fmt.Sprintf("the record of event %d", i+1), e.Record, results[i].Record)
		equal(t, fmt.Sprintf("time of event %d (ms)", i+1), e.At.Millis(), results[i].Now.Millis())
	}
}

func watchOmitsNoOps(t *checkRun) {
	w := t.watch(t.all())
	w.awaitStart()
	a := t.mutateWithNoOps()
	t.markEnd(a.key)
	t.wantSequence("events", t.describeEvents(w.events()), []string{
		"acquired k a 1 @0",
		"forgotten k a 1 @0",
		"released k a 1 @0",
	})
}

func reportsRenewals(t *checkRun) {
	w := t.watch(t.all())
	w.awaitStart()
	a := t.renewWithoutExtending()
	t.markEnd(a.key)
	t.wantSequence("events", t.describeEvents(w.events()), []string{
		"acquired k a 1 @0",
		"renewed k a 1 @0",
		"renewed k a 1 @0",
		"released k a 1 @0",
	})
}

func reportsRenewalsOnRequest(t *checkRun) {
	withRenewals := t.watch(lease.WatchRequest{Key: t.key("k"), Renewals: true})
	withoutRenewals := t.watch(lease.WatchRequest{Key: t.key("k")})
	withRenewals.awaitStart()
	withoutRenewals.awaitStart()
	a := t.claimant("a")
	a.granted(1)

	t.advance(time.Second)
	t.wantSuccess(a.renew(1))
	t.batch(a.forTTL(ttl + time.Second).renewal(1))
	t.wantSuccess(a.release(1))
	t.markEnd(a.key)

	t.wantSequence("events", t.describeEvents(withRenewals.events()), []string{
		"acquired k a 1 @0",
		"renewed k a 1 @1000",
		"renewed k a 1 @1000",
		"released k a 1 @1000",
	})

	t.wantSequence("events without renewals", t.describeEvents(withoutRenewals.events()), []string{
		"acquired k a 1 @0",
		"released k a 1 @1000",
	})
}

// watchesByBytes grants keys with similar names, and then replays those grants through watches with different filters.
func watchesByBytes(t *checkRun) {
	start := t.watch(lease.WatchRequest{Prefix: t.keys}).initialPosition()
	names := []string{"b", "ab", "a/b", "a/", "a", "A", "è", "é"}
	for _, name := range names {
		t.claimant("o").forKey(t.key(name)).granted(1)
	}

	// Each watch below needs a markEnd on a key that it selects. markEnd needs a free key, so first release the keys
	// that were granted above.
	for _, name := range []string{"a", "a/", "é", "c"} {
		c := t.claimant("o").forKey(t.key(name))
		if name != "c" {
			t.wantSuccess(c.release(1))
		}
		t.markEnd(c.key)
	}

	for _, c := range []struct {
		req  lease.WatchRequest
		want []string
	}{
		{lease.WatchRequest{Prefix: t.keys}, names},
		{lease.WatchRequest{Prefix: t.key("a")}, []string{"ab", "a/b", "a/", "a"}},
		{lease.WatchRequest{Prefix: t.key("a/")}, []string{"a/b", "a/"}},
		{lease.WatchRequest{Prefix: t.key("é")}, []string{"é"}},
		{lease.WatchRequest{Key: t.key("a")}, []string{"a"}},
		{lease.WatchRequest{Key: t.key("a/")}, []string{"a/"}},
		{lease.WatchRequest{Prefix: t.key("c")}, nil},
	} {
		c.req.After = start
		var got []string
		for _, e := range t.watch(c.req).events() {
			if e.Kind == lease.Acquired {
				got = append(got, t.shortKey(e.Record.Key))
			}
		}
		t.wantSequence(fmt.Sprintf("keys of %+v", c.req), got, c.want)
	}
}

func expiresAfterTheDelay(t *checkRun) {
	w := t.watch(lease.WatchRequest{Prefix: t.keys})
	w.awaitStart()
	a := t.claimant("a")
	a.granted(1)
	t.wantSuccess(a.releaseAfter(1, time.Second))
	t.advance(time.Second)
	t.markEnd(a.key)
	t.wantSequence("events", t.describeEvents(w.events()), []string{
		"acquired k a 1 @0",
		"released k a 1 @0",
		"expired k a 1 @1000",
	})
}

// expiresOnce has three keys, named for what happens to them: "kept" expires at 10 s, "renewed" at 11 s, and
// "released" must have no expiry event.
func expiresOnce(t *checkRun) {
	w := t.watch(lease.WatchRequest{Prefix: t.keys})
	w.awaitStart()
	kept := t.claimant("a").forKey(t.key("kept"))
	renewed := t.claimant("b").forKey(t.key("renewed"))
	released := t.claimant("c").forKey(t.key("released"))
	kept.granted(1)
	renewed.granted(1)
	released.granted(1)

	t.advance(time.Second)
	t.wantSuccess(renewed.renew(1))
	t.wantSuccess(released.release(1))
	t.advance(ttl - time.Second - time.Millisecond)
	t.wantSuccess(renewed.forget(1))

	t.advance(time.Millisecond)
	t.wantSuccess(kept.release(1)) // a no-op, because the lease has expired
	t.advance(time.Second)
	kept.granted(2)
	t.wantSuccess(kept.release(2))

	t.advance(ttl)
	t.markEnd(kept.key)
	t.wantSequence("events", t.describeEvents(w.events()), []string{
		"acquired kept a 1 @0",
		"acquired renewed b 1 @0",
		"acquired released c 1 @0",
		"released released c 1 @1000",
		"forgotten renewed b 1 @9999",
		"expired kept a 1 @10000",
		"expired renewed b 1 @11000",
		"acquired kept a 2 @11000",
		"released kept a 2 @11000",
	})
}
