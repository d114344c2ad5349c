package conformance

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Each check below is listed with the rule that it verifies. A claimant sends requests as one owner, by default for the
// key "k". a.granted(1) acquires it and expects epoch 1, and a.renew(1) renews that epoch. An expected entry or event
// has the form "KIND KEY OWNER EPOCH @MILLISECONDS".

func historyChecks() []Check {
	return []Check{
		{"history lists every applied operation in order", historyInOrder},
		{"history omits rejected operations and no-ops", historyOmitsNoOps},
		{"history includes renewals that do not extend the lease", historyOfRenewals},
		{"global history is consistent with per-key history", historyOfAllKeys},
		{"history filters by key or byte prefix", historyByBytes},
		{"history starts at the requested index", historyFromIndex},
		{"history pagination is complete", historyPages},
		{"history retains a key's latest grants in full", keptGrants},
		{"history retains a key's latest renewals without displacing grants", keptRenewals},
	}
}

// history reads all pages and returns the entries of this run's keys.
func (t *checkRun) history(req lease.HistoryRequest) []lease.HistoryEntry {
	var entries []lease.HistoryEntry
	// A store that retries requests may legitimately apply a renewal twice, which adds an unexpected entry. So before
	// returning, look for duplicates. If there is one, a failed check is repeated instead of reported.
	defer func() {
		var reported []renewal
		for _, e := range entries {
			if e.Op == lease.OpRenew {
				reported = append(reported, renewal{e.Key, e.Epoch, e.At.Millis()})
			}
		}
		t.noteRenewals(reported)
	}()

	for {
		page, err := do(t, fmt.Sprintf("history %.20q", req.PageToken), func() (lease.HistoryPage, error) {
			return t.subject.Store.History(t.ctx, req)
		})
		if err != nil {
			t.failf("want a page, got %w", err)
			return nil
		}
		if req.PageSize > 0 && len(page.Entries) > req.PageSize {
			t.failf("want at most %d in a page, got %d", req.PageSize, len(page.Entries))
		}

		for _, e := range page.Entries {
			if strings.HasPrefix(e.Key, t.keys) {
				entries = append(entries, e)
			}
		}

		if page.NextPageToken == "" {
			return entries
		}
		if page.NextPageToken == req.PageToken {
			t.failf("want another page, got the same token again")
		}
		req.PageToken = page.NextPageToken
	}
}

// describeEntries formats each entry as "OP KEY OWNER EPOCH @TIME", in milliseconds since the first.
func (t *checkRun) describeEntries(entries []lease.HistoryEntry) []string {
	var words []string
	for _, e := range entries {
		elapsed := e.At.Millis() - entries[0].At.Millis()
		words = append(words, fmt.Sprintf("%s %s %s %d @%d", e.Op, t.shortKey(e.Key), e.Owner, e.Epoch, elapsed))
	}
	return words
}

func historyInOrder(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	t.advance(time.Second)
	t.wantSuccess(a.renew(1))
	t.wantSuccess(a.forget(1))

	t.advance(time.Second)
	t.wantSuccess(a.release(1))
	b.granted(2)
	t.advance(ttl)
	a.granted(3)
	entries := a.history()
	t.wantSequence("history", t.describeEntries(entries), []string{
		"acquire k a 1 @0",
		"renew k a 1 @1000",
		"forget k a 1 @1000",
		"release k a 1 @2000",
		"acquire k b 2 @2000",
		"acquire k a 3 @12000",
	})

	for i := 1; i < len(entries); i++ {
		if entries[i].Index < entries[i-1].Index {
			t.failf("want non-decreasing indexes, got %d after %d", entries[i].Index, entries[i-1].Index)
		}
	}
}

func historyOmitsNoOps(t *checkRun) {
	a := t.mutateWithNoOps()
	t.wantSequence("history", t.describeEntries(a.history()), []string{
		"acquire k a 1 @0",
		"forget k a 1 @0",
		"release k a 1 @0",
	})
}

// historyOfRenewals does not advance the clock, so no renewal extends the lease.
func historyOfRenewals(t *checkRun) {
	a := t.renewWithoutExtending()
	t.wantSequence("history", t.describeEntries(a.history()), []string{
		"acquire k a 1 @0",
		"renew k a 1 @0",
		"renew k a 1 @0",
		"release k a 1 @0",
	})
}

// renewWithoutExtending acquires a key, renews it twice and releases it, all at one instant.
func (t *checkRun) renewWithoutExtending() claimant {
	a := t.claimant("a")
	a.granted(1)
	t.wantSuccess(a.renew(1))
	t.wantSuccess(a.forTTL(time.Second).renew(1))
	t.wantSuccess(a.release(1))
	return a
}

// mutateWithNoOps acquires, forgets and releases a key, interleaved with rejected operations and
// no-ops. It returns the owner.
func (t *checkRun) mutateWithNoOps() claimant {
	a := t.claimant("a").withRequestID("one")
	b := t.claimant("b")
	a.granted(1)
	t.wantSuccess(a.acquire()) // a retry, because it has the same request ID
	t.wantHeld(b.acquire())
	t.wantLost(b.renew(1))
	t.wantLost(b.release(1))
	t.wantLost(b.forget(1))
	t.wantSuccess(a.forget(1))
	t.wantSuccess(a.forget(1))
	t.wantSuccess(a.release(1))
	t.wantSuccess(a.release(1))
	t.wantLost(a.acquire()) // a retry whose grant has ended
	return a
}

// historyOfAllKeys interleaves operations on two keys. The history of all keys must have them in that order, and each
// key's own history must be the matching part of it.
func historyOfAllKeys(t *checkRun) {
	one := t.claimant("a").forKey(t.key("one"))
	two := t.claimant("b").forKey(t.key("two"))
	one.granted(1)
	two.granted(1)
	t.advance(time.Second)
	t.batch(two.renewal(1), one.renewal(1))
	t.wantSuccess(two.forget(1))
	t.wantSuccess(one.release(1))
	one.granted(2)
	want := []string{
		"acquire one a 1 @0",
		"acquire two b 1 @0",
		"renew two b 1 @1000",
		"renew one a 1 @1000",
		"forget two b 1 @1000",
		"release one a 1 @1000",
		"acquire one a 2 @1000",
	}
	all := t.history(lease.HistoryRequest{PageSize: lease.MaxPageSize})
	t.wantSequence("history of all keys", t.describeEntries(all), want)
	for _, c := range []claimant{one, two} {
		var part []lease.HistoryEntry
		for _, e := range all {
			if e.Key == c.key {
				part = append(part, e)
			}
		}
		t.wantSequence("history of one key", t.describeEntries(c.history()), t.describeEntries(part))
	}
}

// historyByBytes acquires keys with similar names. A filter must match bytewise, with no special meaning for "/", and
// return the entries in the order of the grants.
func historyByBytes(t *checkRun) {
	names := []string{"b", "ab", "a/b", "a/", "a", "A"}
	for _, name := range names {
		t.claimant("o").forKey(t.key(name)).granted(1)
	}
	for _, c := range []struct {
		req  lease.HistoryRequest
		want []string
	}{
		{lease.HistoryRequest{Prefix: t.keys}, names},
		{lease.HistoryRequest{Prefix: t.key("a")}, []string{"ab", "a/b", "a/", "a"}},
		{lease.HistoryRequest{Prefix: t.key("a"), PageSize: 1}, []string{"ab", "a/b", "a/", "a"}},
		{lease.HistoryRequest{Key: t.key("a")}, []string{"a"}},
		{lease.HistoryRequest{Prefix: t.key("c")}, nil},
	} {
		var got []string
		for _, e := range t.history(c.req) {
			got = append(got, t.shortKey(e.Key))
		}
		t.wantSequence(fmt.Sprintf("keys of %+v", c.req), got, c.want)
	}

	_, err := do(t, "history of a key and a prefix", func() (lease.HistoryPage, error) {
		return t.subject.Store.History(t.ctx, lease.HistoryRequest{Key: t.key("a"), Prefix: t.key("a")})
	})
	t.wantInvalid("prefix", err)
}

// historyFromIndex reads from the index of each entry in turn, and expects that entry and all later ones.
func historyFromIndex(t *checkRun) {
	a := t.claimant("a")
	for epoch := uint64(1); epoch <= 2; epoch++ {
		a.granted(epoch)
		t.wantSuccess(a.release(epoch))
	}

	whole := a.history()
	for i, e := range whole {
		want := t.describeEntries(whole)[i:]
		for what, req := range map[string]lease.HistoryRequest{
			"key":    {Key: a.key},
			"prefix": {Prefix: t.keys, PageSize: 3},
		} {
			req.FromIndex = e.Index
			got := t.describeEntries(t.history(req))
			t.wantSequence(fmt.Sprintf("history of a %s from %d", what, e.Index), got, want)
		}
	}
	future := t.history(lease.HistoryRequest{Key: a.key, FromIndex: math.MaxUint64})
	t.wantSequence("history from the future", t.describeEntries(future), nil)
}

// historyPages reads twelve entries with different page sizes, and expects the same entries each time.
func historyPages(t *checkRun) {
	a := t.claimant("a")
	var want []string
	for epoch := uint64(1); epoch <= 6; epoch++ {
		a.granted(epoch)
		t.wantSuccess(a.release(epoch))
		want = append(want, fmt.Sprintf("acquire k a %d @0", epoch), fmt.Sprintf("release k a %d @0", epoch))
	}
	for _, size := range []int{1, 5, len(want) - 1, len(want), len(want) + 1, 0, lease.MaxPageSize} {
		got := t.history(lease.HistoryRequest{Key: a.key, PageSize: size})
		t.wantSequence(fmt.Sprintf("history with page size %d", size), t.describeEntries(got), want)
	}
}

// keptGrants makes three more grants than a history retains. The oldest three must disappear, together with their
// forgets and releases.
func keptGrants(t *checkRun) {
	a := t.claimant("a")
	kept := leasetest.RetainedGrants
	dropped := 3
	var want []string
	for epoch := 1; epoch <= kept+dropped; epoch++ {
		a.granted(uint64(epoch))
		t.wantSuccess(a.forget(uint64(epoch)))
		t.wantSuccess(a.release(uint64(epoch)))
		if epoch > dropped {
			for _, op := range []lease.Op{lease.OpAcquire, lease.OpForget, lease.OpRelease} {
				want = append(want, fmt.Sprintf("%s k a %d @0", op, epoch))
			}
		}
	}
	t.wantSequence("history", t.describeEntries(a.history()), want)
}

// keptRenewals makes as many grants as a history retains, and renews each as often as it retains renewals. All
// grants and releases must remain, but only the renewals of the last grant.
func keptRenewals(t *checkRun) {
	a := t.claimant("a")
	kept := leasetest.RetainedRenewals
	grants := leasetest.RetainedGrants
	var want []string
	elapsedMS := 0
	for epoch := 1; epoch <= grants; epoch++ {
		a.granted(uint64(epoch))
		want = append(want, fmt.Sprintf("acquire k a %d @%d", epoch, elapsedMS))
		// The last epoch's renewals displace all earlier ones.
		for range kept {
			t.advance(time.Millisecond)
			elapsedMS++
			t.wantSuccess(a.renew(uint64(epoch)))
			if epoch == grants {
				want = append(want, fmt.Sprintf("renew k a %d @%d", epoch, elapsedMS))
			}
		}
		if epoch < grants {
			t.wantSuccess(a.release(uint64(epoch)))
			want = append(want, fmt.Sprintf("release k a %d @%d", epoch, elapsedMS))
		}
	}
	t.wantSequence("history", t.describeEntries(a.history()), want)
}
