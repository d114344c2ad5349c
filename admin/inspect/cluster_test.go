package inspect

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// waitTimeout limits each wait, on the fake clock.
const waitTimeout = 90 * time.Second

const (
	// A snapshot is due when the log has grown by snapshotBytes.
	snapshotBytes = 36 << 10
	// After a snapshot, the log keeps trailingBytes. The tests need that to reach back to the previous snapshot.
	trailingBytes = 60 << 10
	// After every pace calls, fill waits for all nodes to catch up and to take any snapshot that is due. Otherwise two
	// snapshots could be further apart than trailingBytes.
	pace = 10
)

// clusterFixture is the directory and final status of a stopped cluster.
type clusterFixture struct {
	dir    string
	status client.Status // taken once all nodes had the same applied index
	// keys holds the latest record of each key, and held the keys that are still held.
	keys map[string]lease.Record
	held map[string]bool
}

// stoppedCluster runs three nodes in this process until each has two snapshots and a
// truncated log, and stops them.
func stoppedCluster(t *testing.T) clusterFixture {
	t.Helper()
	s := clusterFixture{dir: t.TempDir(), keys: map[string]lease.Record{}, held: map[string]bool{}}
	synctest.Test(t, s.run)
	return s
}

func (s *clusterFixture) run(t *testing.T) {
	registries := make([]*prometheus.Registry, 3)
	c := nodetest.NewOn(t, new(pipenet.Loopback), 3, func(i int, _ *node.Config, deps *node.Deps) {
		deps.Tuning.SnapshotBytes = snapshotBytes
		deps.Tuning.TrailingBytes = trailingBytes
		deps.Tuning.LogRatio = 0
		registries[i] = deps.Registry
	})
	c.Dir = s.dir // outlasts the bubble
	c.StartNodes()
	s.fill(t, c.Client(nil), registries)
	for i := range c.Peers {
		c.Stop(i)
	}
}

// fill alternately acquires and releases 40 keys, until there are enough snapshots.
func (s *clusterFixture) fill(t *testing.T, client *client.Client, registries []*prometheus.Registry) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for i := 0; i < 250 || !s.hasTwoSnapshots(t); i++ {
		key := fmt.Sprintf("orders/%d", i%40)
		result, err := client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "worker", TTL: time.Hour})
		if lease.CodeOf(err) == lease.CodeHeld {
			result, err = client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "worker", Epoch: s.keys[key].Epoch})
		}
		require.NoError(t, err)
		s.keys[key] = result.Record
		s.held[key] = true
		if result.Remaining == 0 {
			delete(s.held, key)
		}
		if (i+1)%pace == 0 {
			polltest.Eventually(t, waitTimeout, "all nodes keep up", func() bool { return caughtUp(t, registries) })
		}
	}
	for ; !s.converged(ctx, client); time.Sleep(20 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatalf("nodes did not converge: %+v", s.status)
		}
	}
}

// caughtUp reports whether no node lags or has a snapshot due.
func caughtUp(t *testing.T, registries []*prometheus.Registry) bool {
	gauges := map[string][]float64{}
	for _, registry := range registries {
		families, err := registry.Gather()
		require.NoError(t, err)
		for _, f := range families {
			gauges[f.GetName()] = append(gauges[f.GetName()], f.GetMetric()[0].GetGauge().GetValue())
		}
	}
	applied := gauges["leasenode_applied_index"]
	sinceSnapshot := gauges["leasenode_log_replay_bytes"]
	return slices.Max(applied)-slices.Min(applied) < pace && slices.Max(sinceSnapshot) < snapshotBytes
}

// converged reports whether all nodes have applied the same entries, and sets the status.
func (s *clusterFixture) converged(ctx context.Context, client *client.Client) bool {
	var err error
	s.status, err = client.Status(ctx)
	for _, m := range s.status.Members {
		if m.AppliedIndex != s.status.DigestIndex {
			return false
		}
	}
	return err == nil && len(s.status.Digests) == 3
}

// hasTwoSnapshots reports whether each node has two snapshots.
func (s *clusterFixture) hasTwoSnapshots(t *testing.T) bool {
	for k := range 3 {
		names, err := filepath.Glob(filepath.Join(s.dir, fmt.Sprintf("n%d", k+1), snapshotsDir, "*-*-*", "meta.sum"))
		require.NoError(t, err)
		if len(names) < 2 {
			return false
		}
	}
	return true
}

// copyOf returns a copy of a directory.
func copyOf(t *testing.T, dir string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), filepath.Base(dir))
	require.NoError(t, os.CopyFS(to, os.DirFS(dir)))
	return to
}

// contents returns the modification time, mode and checksum of everything in dir, by path.
func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		found[path] = info.ModTime().Format(time.RFC3339Nano) + info.Mode().String()
		if d.Type().IsRegular() {
			sum, err := checksum(path)
			found[path] += sum
			return err
		}
		return nil
	})
	require.NoError(t, err)
	return found
}

// checksum returns the length and the CRC-32 of a file.
func checksum(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum := crc32.NewIEEE()
	n, err := io.Copy(sum, f)
	return fmt.Sprint(n, sum.Sum32()), err
}

// tamper changes the log and the snapshots in dir.
func (s clusterFixture) tamper(t *testing.T, dir string, change func(stores *storage.Stores, last raft.Log) error) {
	t.Helper()
	fail := func(err error) { t.Error(err) }
	stores, err := storage.Open(storage.Config{
		Dir: dir, Initialized: true, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: fail, OnHang: fail, IsLeader: func() bool { return false },
	})
	require.NoError(t, err)
	var last raft.Log
	index, err := stores.Logs.LastIndex()
	if err == nil {
		err = stores.Logs.GetLog(index, &last)
	}
	if err == nil {
		err = change(stores, last)
	}
	require.NoError(t, errors.Join(err, stores.Close()))
}
