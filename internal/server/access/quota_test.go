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
