package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// guardedCluster rejects membership leases with one error, and evictions with another.
type guardedCluster struct {
	fakeCluster
	membership, eviction error
}

func (c guardedCluster) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if strings.HasPrefix(req.Key, "replicas/") {
		return lease.Result{}, c.membership
	}
	return c.fakeCluster.Acquire(ctx, req)
}

func (c guardedCluster) Evict(context.Context, lease.EvictRequest) (lease.Result, error) {
	return lease.Result{}, c.eviction
}

func TestTakeOverEvictsNoOwnerThatItMayNotAsk(t *testing.T) {
	denied, evicting := errors.New("no permission to hold"), errors.New("no permission to evict")
	for membership, want := range map[error]error{
		denied: denied,
		&lease.ExhaustedError{Resource: "keys", Limit: 1}: evicting,
	} {
		store := leasetest.NewMemory(lease.NewSystemClock())
		_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "s/k", Owner: "o", TTL: time.Minute, RequestID: "r"})
		require.NoError(t, err)
		a := &app{stderr: io.Discard, timeout: time.Minute}
		cluster := guardedCluster{fakeCluster{Store: store, Watcher: store}, membership, evicting}
		err = a.takeOver(t.Context(), cluster, "s/k", holder.DefaultTTL, byHandover, func(*holder.Lease) error { return nil })
		require.ErrorIs(t, err, want)
		require.NotErrorIs(t, err, lease.ErrOutcomeUnknown)
	}
}
