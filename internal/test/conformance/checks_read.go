package conformance

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.

func readChecks() []Check {
	return []Check{
		{"reading an unknown key returns epoch 0", neverGranted},
		{"stale reads succeed", staleReads},
		{"list filters by byte prefix and sorts in byte order", listByBytes},
		{"a held-only list omits expired and released leases", listHeldOnly},
		{"list pagination is complete", listPages},
	}
}

func neverGranted(t *checkRun) {
	a := t.claimant("a")
	wantNoTrace := func() {
		result := a.read()
		equal(t, "key", result.Record.Key, a.key)
		equal(t, "attributes", len(result.Record.Attributes), 0)
		t.wantState(result, expectedRecord{})
		equal(t, "number of entries", len(a.history()), 0)
		equal(t, "number listed", len(t.list(lease.ListRequest{Prefix: a.key})), 0)
	}
	wantNoTrace()
	for _, send := range []func(uint64) (lease.Result, error){a.renew, a.release, a.forget} {
		lost := t.wantLost(send(1))
		equal(t, "key in LostError", lost.Record.Key, a.key)
		equal(t, "epoch in LostError", lost.Record.Epoch, 0)
		wantNoTrace()
	}
}

// staleReads allows a result from before the grant, because a stale read may be served by a node that lags.
func staleReads(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	result := t.wantSuccess(do(t, "stale get", func() (lease.Result, error) {
		return t.subject.Store.Get(t.ctx, lease.GetRequest{Key: a.key, Consistency: lease.Stale})
	}))
	equal(t, "key", result.Record.Key, a.key)
	if result.Record.Epoch > 1 {
		t.failf("want epoch 0 or 1, got %d", result.Record.Epoch)
	}
	t.list(lease.ListRequest{Prefix: t.keys, Consistency: lease.Stale})
	t.history(lease.HistoryRequest{Key: a.key, Consistency: lease.Stale})
}

// list reads all pages and returns the keys without the run's prefix.
func (t *checkRun) list(req lease.ListRequest) []string {
	var keys []string
	for {
		page, err := do(t, fmt.Sprintf("list %.20q", req.PageToken), func() (lease.ListPage, error) {
			return t.subject.Store.List(t.ctx, req)
		})
		if err != nil {
			t.failf("want a page, got %w", err)
			return nil
		}
		if req.PageSize > 0 && len(page.Results) > req.PageSize {
			t.failf("want at most %d in a page, got %d", req.PageSize, len(page.Results))
		}

		for _, result := range page.Results {
			equal(t, "cluster time of a listed record (ms)", result.Now.Millis(), page.Now.Millis())
			keys = append(keys, t.shortKey(result.Record.Key))
		}
		if page.NextPageToken == "" {
			return keys
		}
		if page.NextPageToken == req.PageToken {
			t.failf("want another page, got the same token again")
		}
		req.PageToken = page.NextPageToken
	}
}

// wantSequence expects got to equal want.
func (t *checkRun) wantSequence(what string, got, want []string) {
	if !slices.Equal(got, want) {
		t.failf("want %s %q, got %q", what, want, got)
	}
}

func listByBytes(t *checkRun) {
	// In byte order, upper case comes first, and U+FFFD precedes an emoji, unlike in UTF-16.
	inOrder := []string{"B", "a", "a b", "a/", "a/b", "ab", "è", "é", "\ufffd", "😀"}
	reversed := slices.Clone(inOrder)
	slices.Reverse(reversed)
	for _, name := range reversed {
		t.claimant("o").forKey(t.key(name)).granted(1)
	}

	for prefix, want := range map[string][]string{
		"":    inOrder,
		"a":   {"a", "a b", "a/", "a/b", "ab"},
		"a/":  {"a/", "a/b"},
		"ab":  {"ab"},
		"abc": nil,
		"b":   nil,
		"é":   {"é"},
	} {
		t.wantSequence(fmt.Sprintf("listing of %q", prefix), t.list(lease.ListRequest{Prefix: t.key(prefix)}), want)
	}
}

func listHeldOnly(t *checkRun) {
	a := t.claimant("a")
	for _, name := range []string{"held", "released", "renewed", "retaken"} {
		a.forKey(t.key(name)).granted(1)
	}
	a.forKey(t.key("expired")).forTTL(lease.MinTTL).granted(1)
	t.wantSuccess(a.forKey(t.key("released")).release(1))
	t.wantSuccess(a.forKey(t.key("retaken")).release(1))
	a.forKey(t.key("retaken")).granted(2)
	t.wantSuccess(a.forKey(t.key("renewed")).forTTL(2 * ttl).renew(1))

	t.advance(lease.MinTTL)
	held := lease.ListRequest{Prefix: t.keys, Selection: lease.HeldOnly}
	t.wantSequence("held", t.list(held), []string{"held", "renewed", "retaken"})
	t.wantSequence("all", t.list(lease.ListRequest{Prefix: t.keys}), []string{
		"expired",
		"held",
		"released",
		"renewed",
		"retaken",
	})

	t.advance(ttl - lease.MinTTL)
	t.wantSequence("held keys after one TTL", t.list(held), []string{"renewed"})
	t.advance(ttl)
	t.wantSequence("held keys after two TTLs", t.list(held), nil)
}

// listPages lists 12 keys, of which every third is held, with various page sizes. Size 0 selects the default.
func listPages(t *checkRun) {
	var want, held []string
	for i := range 12 {
		name := fmt.Sprintf("%02d", i)
		want = append(want, name)
		t.claimant("a").forKey(t.key(name)).granted(1)
		if i%3 == 0 {
			held = append(held, name)
		} else {
			t.wantSuccess(t.claimant("a").forKey(t.key(name)).release(1))
		}
	}

	for _, size := range []int{1, 5, 6, 11, 12, 13, 0, lease.MaxPageSize} {
		all := lease.ListRequest{Prefix: t.keys, PageSize: size}
		t.wantSequence(fmt.Sprintf("keys with page size %d", size), t.list(all), want)
		all.Selection = lease.HeldOnly
		t.wantSequence(fmt.Sprintf("held keys with page size %d", size), t.list(all), held)
	}
}
