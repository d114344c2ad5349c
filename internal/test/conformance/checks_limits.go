package conformance

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.

func limitChecks() []Check {
	return []Check{
		{"keys are validated", keyLimits},
		{"owners are validated", ownerLimits},
		{"request IDs are validated", requestIDLimits},
		{"TTLs are validated to the millisecond", ttlLimits},
		{"attributes are validated", attributeLimits},
		{"epochs are validated", epochLimits},
		{"page sizes, prefixes and page tokens are validated", pageLimits},
	}
}

// badText returns strings that are invalid in a key, owner, request ID or attribute.
func badText() []string {
	return []string{
		// Control characters.
		"\x00",
		"a\x00b",
		"a\n",
		"\ta",
		"a\x7f",
		"a\u0085",
		// Invalid UTF-8: a stray byte, a surrogate, an overlong encoding and a truncated character.
		"a\xff",
		"a\xed\xa0\x80",
		"\xc0\x80",
		"a\xe7\x94",
	}
}

func keyLimits(t *checkRun) {
	longest := t.keys + strings.Repeat("x", lease.MaxKeyBytes-len(t.keys))
	good := t.claimant("a")
	good.forKey(longest).granted(1)
	t.wantSuccess(good.forKey(longest).renew(1))
	bad := []string{"", longest + "x", longest[:len(longest)-1] + "é"} // limits count bytes, and "é" has two
	for _, text := range badText() {
		bad = append(bad, t.key(text))
	}

	for _, key := range bad {
		t.subtest(fmt.Sprintf("key of %d bytes, %.20q", len(key), strings.TrimPrefix(key, t.keys)), func(t *checkRun) {
			c := t.claimant("a").forKey(key)
			t.rejectedEverywhere("key", c)
			_, err := do(t, "get", func() (lease.Result, error) {
				return t.subject.Store.Get(t.ctx, lease.GetRequest{Key: key})
			})
			t.wantInvalid("key", err)
			if key == "" {
				return // valid: selects all keys
			}
			_, err = do(t, "history", func() (lease.HistoryPage, error) {
				return t.subject.Store.History(t.ctx, lease.HistoryRequest{Key: key})
			})
			t.wantInvalid("key", err)
		})
	}
	t.wantSequence("keys granted", t.list(lease.ListRequest{Prefix: t.keys}), []string{t.shortKey(longest)})
}

// rejectedEverywhere expects every mutation by c to be rejected as invalid.
func (t *checkRun) rejectedEverywhere(field string, c claimant) {
	_, err := c.acquire()
	t.wantInvalid(field, err)
	for _, send := range []func(uint64) (lease.Result, error){c.renew, c.release, c.forget} {
		_, err := send(1)
		t.wantInvalid(field, err)
	}
}

func ownerLimits(t *checkRun) {
	good := []string{"a", " a ", strings.Repeat("o", lease.MaxOwnerBytes), strings.Repeat("é", lease.MaxOwnerBytes/2)}
	for i, owner := range good {
		c := t.claimant(owner).forKey(t.key(fmt.Sprint(i)))
		c.granted(1)
		t.wantSuccess(c.renew(1))
		t.wantSuccess(c.forget(1))
		t.wantSuccess(c.release(1))
	}
	bad := append(badText(), "", " ", "\u00a0\u2003",
		strings.Repeat("o", lease.MaxOwnerBytes+1), strings.Repeat("é", lease.MaxOwnerBytes/2)+"o")
	for _, owner := range bad {
		t.subtest(fmt.Sprintf("owner of %d bytes, %.20q", len(owner), owner), func(t *checkRun) {
			t.rejectedEverywhere("owner", t.claimant(owner))
			t.wantState(t.claimant("a").read(), expectedRecord{})
		})
	}
}

func requestIDLimits(t *checkRun) {
	for _, id := range []string{"i", strings.Repeat("i", lease.MaxRequestIDBytes)} {
		c := t.claimant("a").forKey(t.key(fmt.Sprint(len(id)))).withRequestID(id)
		c.granted(1)
		equal(t, "changed", t.wantSuccess(c.acquire()).Changed, false) // recognized as a retry
	}
	for _, id := range append(badText(), strings.Repeat("i", lease.MaxRequestIDBytes+1)) {
		t.subtest(fmt.Sprintf("request id of %d bytes, %.20q", len(id), id), func(t *checkRun) {
			_, err := t.claimant("a").withRequestID(id).acquire()
			t.wantInvalid("request_id", err)
			t.wantState(t.claimant("a").read(), expectedRecord{})
		})
	}
}

func ttlLimits(t *checkRun) {
	for _, length := range []time.Duration{lease.MinTTL, lease.MinTTL + time.Millisecond, lease.MaxTTL} {
		c := t.claimant("a").forKey(t.key(length.String())).forTTL(length)
		c.granted(1)
		t.advance(time.Millisecond)
		t.wantState(t.wantSuccess(c.renew(1)), expectedRecord{owner: "a", epoch: 1, left: length})
	}
	for _, length := range []time.Duration{
		lease.MinTTL - time.Millisecond,
		lease.MinTTL - 1,
		lease.MinTTL + 1,
		lease.MaxTTL + 1,
		lease.MaxTTL + time.Millisecond,
		0,
		1,
		-1,
		-time.Second,
		time.Second + time.Microsecond,
		math.MaxInt64,
		math.MinInt64,
	} {
		t.subtest(fmt.Sprintf("ttl %v", length), func(t *checkRun) {
			c := t.claimant("a")
			_, err := c.forTTL(length).acquire()
			t.wantInvalid("ttl", err)
			t.wantState(c.read(), expectedRecord{})
			c.granted(1)
			_, err = c.forTTL(length).renew(1)
			t.wantInvalid("ttl", err)
			t.wantState(c.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
		})
	}
}

func attributeLimits(t *checkRun) {
	// pairs returns n attributes. Each has the given number of bytes, of which 5 are its name.
	pairs := func(n, bytes int) map[string]string {
		attributes := map[string]string{}
		for i := range n {
			attributes[fmt.Sprintf("%05d", i)] = strings.Repeat("v", bytes-5)
		}
		return attributes
	}
	most := pairs(lease.MaxAttributes, lease.MaxAttributeBytes/lease.MaxAttributes)
	t.wantAttributes(t.claimant("a").with(most).granted(1), most)
	t.wantAttributes(t.claimant("a").read(), most)
	bad := map[string]map[string]string{
		"33 pairs":     pairs(lease.MaxAttributes+1, 6),
		"10000 pairs":  pairs(10_000, 6),
		"4097 bytes":   {"n": strings.Repeat("v", lease.MaxAttributeBytes)},
		"without name": {"": "v"},
	}
	for _, text := range badText() {
		bad[fmt.Sprintf("name %q", text)] = map[string]string{text: "v"}
		bad[fmt.Sprintf("value %q", text)] = map[string]string{"n": text}
	}

	for what, attributes := range bad {
		t.subtest(what, func(t *checkRun) {
			c := t.claimant("a").with(attributes)
			_, err := c.acquire()
			t.wantInvalid("attributes", err)
			t.wantState(c.read(), expectedRecord{})
		})
	}
}

func epochLimits(t *checkRun) {
	c := t.claimant("a")
	c.granted(1)
	for _, send := range []func(uint64) (lease.Result, error){c.renew, c.release, c.forget} {
		t.wantLost(send(lease.MaxEpoch)) // valid, but not the lease's epoch
		for _, epoch := range []uint64{0, lease.MaxEpoch + 1, math.MaxUint64} {
			_, err := send(epoch)
			t.wantInvalid("epoch", err)
		}
	}
	t.wantState(c.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

func pageLimits(t *checkRun) {
	listing := func(req lease.ListRequest) error {
		_, err := do(t, fmt.Sprintf("list with page size %d", req.PageSize), func() (lease.ListPage, error) {
			return t.subject.Store.List(t.ctx, req)
		})
		return err
	}
	history := func(req lease.HistoryRequest) error {
		_, err := do(t, fmt.Sprintf("history with page size %d", req.PageSize), func() (lease.HistoryPage, error) {
			return t.subject.Store.History(t.ctx, req)
		})
		return err
	}
	key := t.key("k")
	for _, size := range []int{1, lease.MaxPageSize} {
		t.wantSuccess(lease.Result{}, listing(lease.ListRequest{Prefix: key, PageSize: size}))
		t.wantSuccess(lease.Result{}, history(lease.HistoryRequest{Key: key, PageSize: size}))
	}

	for _, size := range []int{-1, lease.MaxPageSize + 1, math.MinInt32, math.MaxInt32} {
		t.wantInvalid("page_size", listing(lease.ListRequest{Prefix: key, PageSize: size}))
		t.wantInvalid("page_size", history(lease.HistoryRequest{Key: key, PageSize: size}))
	}
	for _, token := range []string{"made up", "=", "\u00e9", strings.Repeat("x", 5000)} {
		t.wantInvalid("page_token", listing(lease.ListRequest{Prefix: key, PageToken: token}))
		t.wantInvalid("page_token", history(lease.HistoryRequest{Key: key, PageToken: token}))
	}
	t.wantSuccess(lease.Result{}, listing(lease.ListRequest{Prefix: strings.Repeat("p", lease.MaxKeyBytes)}))
	t.wantInvalid("prefix", listing(lease.ListRequest{Prefix: strings.Repeat("p", lease.MaxKeyBytes+1)}))
}
