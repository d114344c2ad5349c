package protocol_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func TestSessionRequestsAreValidated(t *testing.T) {
	release := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1}
	renewal := func(n int, r lease.ReleaseRequest) error {
		releases := slices.Repeat([]lease.ReleaseRequest{r}, n)
		return protocol.ValidateRenewSession(lease.RenewSessionRequest{Session: lease.MaxEpoch, Owner: "o", Releases: releases})
	}
	for i, c := range []struct {
		field string // empty if valid
		err   error
	}{
		{"", protocol.MutationOf(lease.OpenSessionRequest{Owner: "o", TTL: lease.MinTTL}).Validate()},
		{"owner", protocol.MutationOf(lease.OpenSessionRequest{TTL: time.Second}).Validate()},
		{"ttl", protocol.MutationOf(lease.OpenSessionRequest{Owner: "o"}).Validate()},
		{"", renewal(lease.MaxBatchRelease, release)},
		{"releases", renewal(lease.MaxBatchRelease+1, release)},
		{"to", renewal(1, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1, To: "p"})},
		{"owner", protocol.ValidateRenewSession(lease.RenewSessionRequest{Session: 1})},
		{"session", protocol.ValidateRenewSession(lease.RenewSessionRequest{Owner: "o"})},
		{"session", protocol.ValidateRenewSession(lease.RenewSessionRequest{Owner: "o", Session: lease.MaxEpoch + 1})},
	} {
		var invalid *lease.InvalidError
		if c.field == "" {
			assert.NoError(t, c.err, "case %d", i)
		} else if assert.ErrorAs(t, c.err, &invalid, "case %d", i) {
			assert.Equal(t, c.field, invalid.Field, "case %d", i)
		}
	}
}

func TestValidateWatch(t *testing.T) {
	for _, r := range []lease.WatchRequest{{}, {Key: "k"}, {Prefix: "p"}} {
		if err := protocol.ValidateWatch(r); err != nil {
			t.Errorf("Validate(%+v) = %v, want nil", r, err)
		}
	}
	for _, r := range []lease.WatchRequest{
		{Key: "\x00"},
		{Key: "k", Prefix: "k"},
		{Prefix: strings.Repeat("p", lease.MaxKeyBytes+1)},
	} {
		if lease.CodeOf(protocol.ValidateWatch(r)) != lease.CodeInvalid {
			t.Errorf("Validate(%+v) did not return INVALID", r)
		}
	}
}
