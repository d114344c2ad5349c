package lease_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

// A "detachment" is a lease leaving its session. Detachments are numbered from 1, and a renewal of the session returns
// one page of their keys. Here there are six, and the page has numbers 3 and 4, "c" and "d". DetachedSince must return
// the keys that a holder has not processed yet.
func TestDetachedSince(t *testing.T) {
	result := lease.SessionResult{Detachments: 6, Acknowledged: 2, Detached: []string{"c", "d"}}
	wantByProcessed := [][]string{
		0: nil, // not ok: the holder has missed detachments that precede the page
		1: nil,
		2: {"c", "d"},
		3: {"d"},
		4: {},
		5: {},
	}
	for processed, want := range wantByProcessed {
		keys, ok := result.DetachedSince(uint64(processed))
		assert.Equal(t, want, keys, "after %d", processed)
		assert.Equal(t, want != nil, ok, "after %d", processed)
	}
}

func TestSessionRequestsAreValidated(t *testing.T) {
	release := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1}
	renewal := func(n int, r lease.ReleaseRequest) lease.RenewSessionRequest {
		return lease.RenewSessionRequest{Session: lease.MaxEpoch, Owner: "o", Releases: slices.Repeat([]lease.ReleaseRequest{r}, n)}
	}
	for i, c := range []struct {
		field   string // empty if valid
		request interface{ Validate() error }
	}{
		{"", lease.OpenSessionRequest{Owner: "o", TTL: lease.MinTTL}.Mutation()},
		{"owner", lease.OpenSessionRequest{TTL: time.Second}.Mutation()},
		{"ttl", lease.OpenSessionRequest{Owner: "o"}.Mutation()},
		{"", renewal(lease.MaxBatchRelease, release)},
		{"releases", renewal(lease.MaxBatchRelease+1, release)},
		{"to", renewal(1, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1, To: "p"})},
		{"owner", lease.RenewSessionRequest{Session: 1}},
		{"session", lease.RenewSessionRequest{Owner: "o"}},
		{"session", lease.RenewSessionRequest{Owner: "o", Session: lease.MaxEpoch + 1}},
	} {
		var invalid *lease.InvalidError
		if err := c.request.Validate(); c.field == "" {
			assert.NoError(t, err, "case %d", i)
		} else if assert.ErrorAs(t, err, &invalid, "case %d", i) {
			assert.Equal(t, c.field, invalid.Field, "case %d", i)
		}
	}
}
