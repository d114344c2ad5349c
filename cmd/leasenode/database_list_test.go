//go:build unix

package main

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"strings"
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

func TestDatabaseListShowsTheHistoryOfATenant(t *testing.T) {
	memory := leasetest.NewMemory(lease.NewSystemClock())
	i := invocation{cluster: fakeCluster{Store: memory, Watcher: memory}}
	store, file := filepath.Join(t.TempDir(), "store"), filepath.Join(t.TempDir(), "a.db")
	db, err := sql.Open("sqlite", file)
	require.NoError(t, err)
	defer db.Close()
	for _, statement := range []string{"CREATE TABLE t AS SELECT randomblob(100000)", "DELETE FROM t", "INSERT INTO t VALUES (1)"} {
		_, err = db.Exec(statement)
		require.NoError(t, err)
		require.Equal(t, exitOK, i.run("database", "import", "notes/acme", file, "--sqlite", store).code)
	}
	list := func(flags ...string) string {
		got := i.run(append([]string{"database", "list", "notes/acme", "--sqlite", store}, flags...)...)
		return got.stdout + got.stderr
	}
	require.Regexp(t, `^VERSION +WRITTEN\n(1\.\d\.1 +\S+Z\n){3}\nEXACT FROM +UNTIL\n\S+Z +now\n$`, list())
	require.Regexp(t, `CHANGE\n1.1.1 .* 106496 +-\n1.2.1 .* 8192 +-98304\n1.3.1 .* 8192 +\+0\n$`, list("--since", "1h"))
	require.Regexp(t, `^(\{"version":"1.\d.1","time":"\S+","upload_bytes":\d+,"used_bytes":\d+(,"change_bytes":-?\d+)?}\n){3}$`, list("--since", "1h", "-o", "json"))
	require.Contains(t, list("--until", "1h"), "no upload from")
	require.Contains(t, list("--since", "1h", "--until", "2h"), `--until "2h" is before --since "1h"`)
	require.Contains(t, list("--until", "noon"), `invalid --until "noon"`)
	require.Equal(t, exitUsage, i.run("database", "list", "notes", "--sqlite", store, "--since", "1h").code)

	second := strings.Fields(strings.Split(list(), "\n")[2])[1]
	lost, _ := filepath.Glob(store + "/tenants/*/pages-1.2.1-*")
	require.NoError(t, os.Remove(lost[0]))
	got := i.run("database", "export", "notes/acme", file+".old", "--sqlite", store, "--at", second)
	require.Equal(t, exitFailed, got.code)
	require.Contains(t, got.stderr, "pass --at 1.1.1,")
	require.NoFileExists(t, file+".old")
	got = i.run("database", "export", "notes/acme", file+".old", "--sqlite", store, "--at", "1.1.1")
	require.Contains(t, got.stdout, "version 1.1.1,")
}
