//go:build unix

package main

import (
	"context"
	"database/sql"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// throttledLists has pages of one key, and rejects every other request for one.
type throttledLists struct {
	fakeCluster
	requests *atomic.Int64
}

func (c throttledLists) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	if c.requests.Add(1)%2 == 1 {
		return lease.ListPage{}, &lease.ExhaustedError{Quota: lease.QuotaRate, RetryAfter: time.Millisecond}
	}
	req.PageSize = 1
	return c.fakeCluster.List(ctx, req)
}

func TestDatabaseListReadsOnlyTheFloorsThatItNeeds(t *testing.T) {
	memory := leasetest.NewMemory(lease.NewSystemClock())
	cluster := throttledLists{fakeCluster{Store: memory, Watcher: memory}, &atomic.Int64{}}
	i := invocation{cluster: cluster}
	store, file := filepath.Join(t.TempDir(), "store"), filepath.Join(t.TempDir(), "a.db")
	db, err := sql.Open("sqlite", file)
	require.NoError(t, err)
	_, err = db.Exec("CREATE TABLE t (v)")
	require.NoError(t, err)
	require.NoError(t, db.Close())
	for _, key := range []string{"notes/acme", "notes/gone"} {
		got := i.run("database", "import", key, file, "--sqlite", store)
		require.Equal(t, exitOK, got.code, got.stderr)
	}
	held, err := memory.Acquire(t.Context(), lease.AcquireRequest{Key: "notes/gone", Owner: "o", TTL: time.Minute})
	require.NoError(t, err)
	_, err = memory.Forget(t.Context(), lease.ForgetRequest{Key: "notes/gone", Owner: "o", Epoch: held.Record.Epoch})
	require.NoError(t, err)

	cluster.requests.Store(0)
	require.Equal(t, exitOK, i.run("database", "list", "notes/acme", "--sqlite", store).code)
	require.Zero(t, cluster.requests.Load())
	require.Contains(t, i.run("database", "list", "notes/gone", "--sqlite", store).stderr, "has no")

	all := i.run("database", "list", "notes", "--sqlite", store)
	require.Empty(t, all.stderr)
	require.Contains(t, all.stdout, "notes/acme")
	require.NotContains(t, all.stdout, "notes/gone")
}
