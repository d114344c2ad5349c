package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

// rateLimitedListing has two pages, and rejects the second until refilledAt.
type rateLimitedListing struct {
	fakeCluster
	refilledAt time.Time
}

func (r rateLimitedListing) List(_ context.Context, req lease.ListRequest) (lease.ListPage, error) {
	switch {
	case req.PageToken == "":
		return lease.ListPage{NextPageToken: "second"}, nil
	case time.Now().Before(r.refilledAt):
		return lease.ListPage{}, &lease.ExhaustedError{Quota: lease.QuotaRate, RetryAfter: time.Second}
	default:
		return lease.ListPage{}, nil
	}
}

func TestListingWaitsForRateQuotaUntilTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for refill, want := range map[time.Duration]int{2 * time.Second: exitOK, time.Hour: exitFailed} {
			cluster := rateLimitedListing{refilledAt: time.Now().Add(refill)}
			got := invocation{cluster: cluster}.run("retire", "--prefix", "jobs/", "--timeout", "5s")
			assert.Equal(t, want, got.code, "refilled after %v: %s", refill, got.stderr)
		}
	})
}
