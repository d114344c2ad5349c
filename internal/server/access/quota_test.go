package access_test

import (
	"testing"

	"github.com/leasenode/leasenode/internal/server/access"
)

func TestMostSpecificQuotaWins(t *testing.T) {
	p := parse(t, `
rules: [{identities: [a], permissions: [admin]}]
quotas:
  - {identities: ["*"], requests_per_second: 1, burst: 2, waiters: 3}
  - {identities: ["a*"], waiters: 4, watches: 5}
  - {identities: [a], requests_per_second: 6, watches: 7}
`)
	for identity, want := range map[string]access.IdentityQuota{
		"b":  {RequestsPerSecond: 1, Burst: 2, Waiters: 3},
		"ab": {RequestsPerSecond: 1, Burst: 2, Waiters: 4, Watches: 5},
		"a":  {RequestsPerSecond: 6, Burst: 6, Waiters: 4, Watches: 7},
	} {
		if got := p.IdentityQuota(identity); got != want {
			t.Errorf("%s: got %+v, want %+v", identity, got, want)
		}
	}
}

func TestQuotaWithLeadingZerosIsDecimal(t *testing.T) {
	p := parse(t, `
rules: [{identities: [a], permissions: [admin]}]
quotas:
  - {identities: [a], requests_per_second: 0100, burst: 0900, waiters: 010, watches: 10, sessions: 01_000}
`)
	want := access.IdentityQuota{RequestsPerSecond: 100, Burst: 900, Waiters: 10, Watches: 10, Sessions: 1000}
	if got := p.IdentityQuota("a"); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
