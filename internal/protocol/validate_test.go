package protocol_test

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// limitCase is a value on one side of a limit. If field is set, the value is invalid, and the error
// must name field and contain limit.
type limitCase struct {
	mutation protocol.Mutation
	field    string
	limit    string
}

func accepted(m protocol.Mutation) limitCase { return limitCase{mutation: m} }

func rejected(m protocol.Mutation, field, limit string) limitCase {
	return limitCase{mutation: m, field: field, limit: limit}
}

// acquire returns a valid mutation. The helpers below vary it: key("") is that acquire with an empty key.
func acquire() protocol.Mutation {
	return protocol.Mutation{Op: lease.OpAcquire, Key: "k", Owner: "o", TTL: time.Second}
}

func with(change func(*protocol.Mutation)) protocol.Mutation {
	m := acquire()
	change(&m)
	return m
}

func key(k string) protocol.Mutation    { return with(func(m *protocol.Mutation) { m.Key = k }) }
func owner(o string) protocol.Mutation  { return with(func(m *protocol.Mutation) { m.Owner = o }) }
func reqID(id string) protocol.Mutation { return with(func(m *protocol.Mutation) { m.RequestID = id }) }

func ttl(d time.Duration) protocol.Mutation {
	return with(func(m *protocol.Mutation) { m.TTL = d })
}

func attributes(a map[string]string) protocol.Mutation {
	return with(func(m *protocol.Mutation) { m.Attributes = a })
}

func epoch(op lease.Op, n uint64) protocol.Mutation {
	return with(func(m *protocol.Mutation) { m.Op, m.Epoch = op, n })
}

func opTTL(op lease.Op, d time.Duration) protocol.Mutation {
	m := epoch(op, 1)
	m.TTL = d
	return m
}

// pairs returns n pairs of 2 bytes of name and size-2 bytes of value.
func pairs(n, size int) map[string]string {
	a := map[string]string{}
	for i := range n {
		a[fmt.Sprintf("%02d", i)] = strings.Repeat("v", size-2)
	}
	return a
}

func TestMutationValidate(t *testing.T) {
	for name, cases := range map[string]map[string]limitCase{
		"key": textCases("key", 512, key), "owner": textCases("owner", 256, owner), "request_id": requestIDCases(),
		"blank owner": blankOwners(), "ttl": ttlCases(), "attributes": attributeCases(), "epoch": epochCases(),
		"op": {
			"none":    rejected(epoch(0, 1), "op", "acquire"),
			"unknown": rejected(epoch(99, 1), "op", "acquire"),
		},
	} {
		for side, c := range cases {
			t.Run(name+"/"+side, func(t *testing.T) { c.check(t) })
		}
	}
}

func (c limitCase) check(t *testing.T) {
	t.Helper()
	err := c.mutation.Validate()
	if c.field == "" {
		if err != nil {
			t.Fatalf("Validate() = %v, want nil", err)
		}
		return
	}
	wantInvalid(t, err, c.field, c.limit)
}

func wantInvalid(t *testing.T, err error, field, limit string) {
	t.Helper()
	var invalid *lease.InvalidError
	if !errors.As(err, &invalid) {
		t.Fatalf("got %v, want an InvalidError for %s", err, field)
	}
	if invalid.Field != field || !strings.Contains(err.Error(), field) || !strings.Contains(err.Error(), invalid.Limit) {
		t.Errorf("got %q of field %q, want it to name %q and the limit", err, invalid.Field, field)
	}
	if !strings.Contains(invalid.Limit, limit) {
		t.Errorf("Limit = %q, want it to contain %q", invalid.Limit, limit)
	}
	if got := lease.CodeOf(err); got != lease.CodeInvalid {
		t.Errorf("CodeOf() = %q, want INVALID", got)
	}
}

func textCases(field string, limit int, set func(string) protocol.Mutation) map[string]limitCase {
	return map[string]limitCase{
		"one byte":             accepted(set("x")),
		"longest":              accepted(set(strings.Repeat("x", limit))),
		"longest, two bytes":   accepted(set(strings.Repeat("é", limit/2))),
		"beyond the BMP":       accepted(set("😀")),
		"slashes and spaces":   accepted(set(" /a//b/ c")),
		"no-break space, U+A0": accepted(set("a\u00a0b")),
		"too long":             rejected(set(strings.Repeat("x", limit+1)), field, fmt.Sprint(limit)),
		"too long in bytes":    rejected(set(strings.Repeat("é", limit/2)+"x"), field, fmt.Sprint(limit)),
		"empty":                rejected(set(""), field, fmt.Sprint(limit)),
		"NUL":                  rejected(set("a\x00b"), field, "control"),
		"line feed at end":     rejected(set("a\n"), field, "control"),
		"tab":                  rejected(set("a\tb"), field, "control"),
		"DEL":                  rejected(set("a\x7f"), field, "control"),
		"C1 control U+85":      rejected(set("a\u0085"), field, "control"),
		"not UTF-8":            rejected(set("a\xff"), field, "UTF-8"),
		"surrogate":            rejected(set("a\xed\xa0\x80"), field, "UTF-8"),
		"overlong NUL":         rejected(set("a\xc0\x80"), field, "UTF-8"),
	}
}

// The request ID is optional, so an empty one is valid.
func requestIDCases() map[string]limitCase {
	cases := textCases("request_id", 64, reqID)
	cases["empty"] = accepted(reqID(""))
	return cases
}

func blankOwners() map[string]limitCase {
	return map[string]limitCase{
		"spaces":          rejected(owner("   "), "owner", "white space"),
		"no-break spaces": rejected(owner("\u00a0\u2003"), "owner", "white space"),
		"padded":          accepted(owner(" o ")),
	}
}

func ttlCases() map[string]limitCase {
	const limit = "100ms"
	return map[string]limitCase{
		"shortest":             accepted(ttl(100 * time.Millisecond)),
		"longest":              accepted(ttl(24 * time.Hour)),
		"an odd millisecond":   accepted(ttl(12345 * time.Millisecond)),
		"below":                rejected(ttl(99*time.Millisecond), "ttl", limit),
		"just below":           rejected(ttl(100*time.Millisecond-1), "ttl", limit),
		"above":                rejected(ttl(24*time.Hour+time.Millisecond), "ttl", "24h"),
		"just above":           rejected(ttl(24*time.Hour+1), "ttl", "24h"),
		"not whole":            rejected(ttl(time.Second+time.Microsecond), "ttl", "whole number of milliseconds"),
		"zero":                 rejected(ttl(0), "ttl", limit),
		"one nanosecond":       rejected(ttl(1), "ttl", limit),
		"negative":             rejected(ttl(-time.Second), "ttl", limit),
		"largest":              rejected(ttl(math.MaxInt64), "ttl", limit),
		"smallest":             rejected(ttl(math.MinInt64), "ttl", limit),
		"renew, below":         rejected(opTTL(lease.OpRenew, 99*time.Millisecond), "ttl", limit),
		"renew, shortest":      accepted(opTTL(lease.OpRenew, 100*time.Millisecond)),
		"release has no limit": accepted(opTTL(lease.OpRelease, 0)),
		"forget has no limit":  accepted(opTTL(lease.OpForget, 0)),
	}
}

func attributeCases() map[string]limitCase {
	return map[string]limitCase{
		"none":            accepted(attributes(nil)),
		"32 pairs":        accepted(attributes(pairs(32, 3))),
		"33 pairs":        rejected(attributes(pairs(33, 3)), "attributes", "32"),
		"4096 bytes":      accepted(attributes(pairs(32, 128))),
		"4097 bytes":      rejected(attributes(map[string]string{"n": strings.Repeat("v", 4096)}), "attributes", "4096"),
		"name counts":     rejected(attributes(map[string]string{strings.Repeat("n", 4097): ""}), "attributes", "4096"),
		"empty value":     accepted(attributes(map[string]string{"n": ""})),
		"empty name":      rejected(attributes(map[string]string{"": "v"}), "attributes", "name"),
		"NUL in name":     rejected(attributes(map[string]string{"a\x00": "v"}), "attributes", "control"),
		"NUL in value":    rejected(attributes(map[string]string{"a": "v\x00"}), "attributes", "control"),
		"not UTF-8 name":  rejected(attributes(map[string]string{"\xff": "v"}), "attributes", "UTF-8"),
		"not UTF-8 value": rejected(attributes(map[string]string{"a": "\xff"}), "attributes", "UTF-8"),
	}
}

func epochCases() map[string]limitCase {
	cases := map[string]limitCase{}
	for _, op := range []lease.Op{lease.OpRenew, lease.OpRelease, lease.OpForget} {
		cases[op.String()+", first"] = accepted(epoch(op, 1))
		cases[op.String()+", largest"] = accepted(epoch(op, math.MaxInt64))
		cases[op.String()+", zero"] = rejected(epoch(op, 0), "epoch", "1 to 9223372036854775807")
		cases[op.String()+", beyond"] = rejected(epoch(op, math.MaxInt64+1), "epoch", "1 to 9223372036854775807")
	}
	return cases
}

func TestMutationValidateNamesTheFirstField(t *testing.T) {
	m := protocol.Mutation{Op: lease.OpAcquire}
	wantInvalid(t, m.Validate(), "key", "1 to 512 bytes")
	m.Key = "k"
	wantInvalid(t, m.Validate(), "owner", "1 to 256 bytes")
	m.Owner = "o"
	wantInvalid(t, m.Validate(), "ttl", "100ms")
}

// The error for a huge value must stay readable.
func TestInvalidErrorIsShort(t *testing.T) {
	for name, m := range map[string]protocol.Mutation{
		"value": attributes(map[string]string{"a": strings.Repeat("\x00", 1<<20)}),
		"key":   key(strings.Repeat("\x01", 512)),
	} {
		err := m.Validate()
		if err == nil {
			t.Errorf("%s: Validate() succeeded, want an error", name)
		} else if size := len(err.Error()); size > 600 {
			t.Errorf("%s: error has %d bytes, want at most 600", name, size)
		}
	}
}

func TestValidateKeyAndPrefix(t *testing.T) {
	assert.NoError(t, protocol.ValidateKey(strings.Repeat("k", 512)))
	wantInvalid(t, protocol.ValidateKey(strings.Repeat("k", 513)), "key", "512")
	wantInvalid(t, protocol.ValidateKey(""), "key", "1 to 512")
	for _, good := range []string{"", "a", "é", strings.Repeat("k", 512)} {
		if err := protocol.ValidatePrefix(good); err != nil {
			t.Errorf("ValidatePrefix(%.10q) = %v, want nil", good, err)
		}
	}
	wantInvalid(t, protocol.ValidatePrefix(strings.Repeat("k", 513)), "prefix", "512")
	wantInvalid(t, protocol.ValidatePrefix("\xc3"), "prefix", "UTF-8")
}

func TestPageSize(t *testing.T) {
	for n, want := range map[int]int{0: 100, 1: 1, 100: 100, 1000: 1000} {
		if got, err := protocol.PageSize(n); err != nil || got != want {
			t.Errorf("PageSize(%d) = %d, %v, want %d", n, got, err, want)
		}
	}
	for _, n := range []int{-1, 1001, math.MinInt, math.MaxInt} {
		_, err := protocol.PageSize(n)
		wantInvalid(t, err, "page_size", "1 to 1000")
	}
}

func TestTTLFromMillis(t *testing.T) {
	for ms, want := range map[int64]time.Duration{
		100:        100 * time.Millisecond,
		12345:      12345 * time.Millisecond,
		86_400_000: 24 * time.Hour,
	} {
		if got, err := protocol.TTLFromMillis(ms); err != nil || got != want {
			t.Errorf("TTLFromMillis(%d) = %v, %v, want %v", ms, got, err, want)
		}
	}
	// The last value is 2^64 ns plus one second, which would overflow into the valid range.
	for _, ms := range []int64{-1, 0, 1, 99, 86_400_001, math.MaxInt64, math.MinInt64, 18446744074710} {
		_, err := protocol.TTLFromMillis(ms)
		wantInvalid(t, err, "ttl", "100ms")
	}
}

// The error must not depend on map order.
func TestMutationValidateNamesTheFirstInvalidAttribute(t *testing.T) {
	bad := map[string]string{}
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		bad[name] = "\x00"
	}
	want := attributes(bad).Validate()
	if want == nil || !strings.Contains(want.Error(), `"a=`) {
		t.Fatalf("Validate() = %v, want an error that names attribute a", want)
	}
	for range 100 {
		if got := attributes(bad).Validate(); got.Error() != want.Error() {
			t.Fatalf("Validate() = %v, want %v", got, want)
		}
	}
}

// A key or owner must not inject control sequences into a terminal.
func TestInvalidErrorQuotesUserInput(t *testing.T) {
	for _, m := range []protocol.Mutation{key("k\n\x1b[2J"), owner("o\n\x1b[2J")} {
		if err := m.Validate(); strings.ContainsAny(err.Error(), "\n\x1b") {
			t.Errorf("%q has a control character", err)
		}
	}
}
