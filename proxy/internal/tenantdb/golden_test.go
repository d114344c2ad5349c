//go:build unix

package tenantdb

import (
	"archive/zip"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// goldenDir has a directory for each release, with a bucket that it has written (store.zip), and what goes with that
// (store.json). Newer binaries must open them all, so never change them. Add a release with:
//
//	go test ./proxy/internal/tenantdb -run TestWriteGoldenStore -golden vX.Y.Z
const goldenDir = "testdata/golden"

var newGolden = flag.String("golden", "", "write the golden store of a new release, such as v0.2.0")

const (
	goldenAddress = "old"           // the listed address of the bucket
	crashedTenant = "notes/crashed" // its owner did not stop cleanly, so its note has no time
)

// goldenStore is the format of store.json.
type goldenStore struct {
	ClusterID string
	Records   []goldenRecord
	Moments   []goldenMoment // of acme, oldest first
	// Alarms has the times in each tenant's table, in milliseconds, as [Alarms] has them.
	Alarms map[string][]int64
}

// goldenRecord is a key of the cluster.
type goldenRecord struct {
	Key        string
	Epoch      uint64
	Attributes map[string]string `json:",omitempty"`
}

// goldenMoment is a time, and the digest of the notes then.
type goldenMoment struct {
	At     time.Time
	Digest string
}

func digestOfNotes(notes string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(notes)))[:16] }

// upgraded is a service whose store and cluster are those that a release has left.
type upgraded struct {
	*service
	goldenStore
	network network
}

// forEachGoldenStore runs test on a fake clock, just after the release's last write.
func forEachGoldenStore(t *testing.T, test func(*testing.T, upgraded)) {
	t.Parallel()
	releases, err := os.ReadDir(goldenDir)
	require.NoError(t, err)
	require.NotEmpty(t, releases)
	for _, release := range releases {
		t.Run(release.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, loadGoldenStore(t, filepath.Join(goldenDir, release.Name()))) })
		})
	}
}

func loadGoldenStore(t *testing.T, dir string) upgraded {
	u := upgraded{service: newSerialService(t)}
	u.network = reaching(u.dir, goldenAddress, "alias")
	archive, err := zip.OpenReader(filepath.Join(dir, "store.zip"))
	require.NoError(t, err)
	defer archive.Close()
	require.NoError(t, os.CopyFS(u.dir, archive))
	text, err := os.ReadFile(filepath.Join(dir, "store.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &u.goldenStore))

	for _, r := range u.Records {
		for epoch := uint64(1); epoch <= r.Epoch; epoch++ {
			_, err := u.cluster.Acquire(t.Context(), lease.AcquireRequest{Key: r.Key, Owner: "o", TTL: time.Hour, Attributes: r.Attributes})
			require.NoError(t, err)
			_, err = u.cluster.Release(t.Context(), lease.ReleaseRequest{Key: r.Key, Owner: "o", Epoch: epoch})
			require.NoError(t, err)
		}
	}
	time.Sleep(time.Until(u.Moments[len(u.Moments)-1].At) + time.Minute)
	return u
}

// renamedCluster has the ID of the cluster to which a golden store is bound.
type renamedCluster struct {
	Cluster
	id string
}

func (c renamedCluster) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		for update, err := range c.Cluster.Watch(ctx, req) {
			update.Position.ClusterID = c.id
			if !yield(update, err) {
				return
			}
		}
	}
}

func (u upgraded) joinAt(address string) (*Store, error) {
	store := u.at(u.network, address)
	return store, store.Join(u.t.Context(), renamedCluster{u.cluster, u.ClusterID}, u.clock)
}

// startReplica starts a replica at the listed address, without an adoption.
func (u upgraded) startReplica() *replica {
	store, err := u.joinAt(goldenAddress)
	require.NoError(u.t, err)
	m, err := NewManager(Config{
		Store: store, TempDir: u.tempDir(), Retention: 24 * time.Hour, HistoryBytes: 1 << 30, Timeout: DefaultTimeout,
		Alarms: true, Metrics: NewMetrics(nil), Clock: u.clock, Log: slog.New(slog.NewTextHandler(u.t.Output(), nil)),
	})
	require.NoError(u.t, err)
	u.t.Cleanup(func() { require.NoError(u.t, m.Close()) })
	return &replica{service: u.service, Manager: m}
}

func TestGoldenStoreServesAndKeepsItsHistory(t *testing.T) {
	forEachGoldenStore(t, func(t *testing.T, u upgraded) {
		r := u.startReplica()
		o := r.start(acme)
		before := o.notes()
		require.Equal(t, u.Moments[len(u.Moments)-1].Digest, digestOfNotes(before))
		o.write("upgraded").stop()
		o = r.start(acme)
		require.Equal(t, digestOfNotes(before+"upgraded"), digestOfNotes(o.notes()))
		o.stop()

		for _, want := range u.Moments {
			notes, result, err := u.exportAs(ExportRequest{At: want.At})
			require.NoError(t, err, want.At)
			require.True(t, result.Exact, want.At)
			require.Empty(t, result.Corrupt, want.At)
			require.Equal(t, want.Digest, digestOfNotes(notes), want.At)
		}

		require.NoError(t, os.RemoveAll(filepath.Join(u.dir, historyDir)))
		_, result, _ := u.exportAs(ExportRequest{At: u.Moments[1].At})
		require.False(t, result.Exact, "only the history had that version")
	})
}

func TestGoldenStoreKeepsItsAlarms(t *testing.T) {
	forEachGoldenStore(t, func(t *testing.T, u upgraded) {
		r := u.startReplica()
		starts := map[string]time.Time{}
		require.NoError(t, r.ScanNotes(t.Context(), func(key string, first Note) { starts[key] = first.At }))
		require.Equal(t, map[string]time.Time{acme: time.UnixMilli(u.Alarms[acme][0]), crashedTenant: {}}, starts)

		require.Positive(t, time.Until(starts[acme]))
		time.Sleep(time.Until(starts[acme]))
		for key, want := range u.Alarms {
			o := r.start(key)
			got := o.alarms()
			require.Equal(t, Alarms{Exists: true, Times: want}, got, key)
			require.LessOrEqual(t, got.Times[0], time.Now().UnixMilli(), "%s has an alarm that is due", key)
			o.stop()
		}
	})
}

func TestGoldenStoreKeepsItsServers(t *testing.T) {
	forEachGoldenStore(t, func(t *testing.T, u upgraded) {
		u.network.set("new", u.copyStore())
		_, err := u.joinAt("new")
		require.ErrorContains(t, err, "bound to the one at http://old, and http://new has a copy")

		// No proxy runs, so the proof goes through the address that the release has described in the store.
		_, err = u.joinAt("alias")
		require.NoError(t, err)
		require.Equal(t, "old or alias", u.listed())
	})
}

// prove runs the replica's witness until the test ends. It returns once that has its proof, or has failed.
func (r *replica) prove() error {
	result := make(chan error, 1)
	var witness sync.WaitGroup
	r.t.Cleanup(witness.Wait)
	report := func(err error) {
		select {
		case result <- err:
		default:
		}
	}
	witness.Go(func() { report(r.RunWitness(r.t.Context(), 10*time.Second, func() { report(nil) })) })
	return <-result
}

// The witness's keys may still have the group, the probe and the answer of the release's last proof.
func TestGoldenStoreIsProvedAgain(t *testing.T) {
	forEachGoldenStore(t, func(t *testing.T, u upgraded) {
		began := time.Now()
		require.NoError(t, u.startReplica().prove())
		second := u.startReplica()
		require.NoError(t, second.prove())
		require.Less(t, time.Since(began), time.Second, "a replica has waited for one of the release")
		o := second.start(acme)
		require.Equal(t, u.Moments[len(u.Moments)-1].Digest, digestOfNotes(o.notes()))
		o.stop()

		u.network = reaching(u.copyStore(), goldenAddress)
		require.ErrorIs(t, u.startReplica().prove(), ErrWrongStore)
	})
}

func TestWriteGoldenStore(t *testing.T) {
	testsize.Full(t, "is only run for a release")
	if *newGolden == "" {
		t.Skip("writes golden data; see -golden")
	}
	dir := filepath.Join(goldenDir, *newGolden)
	require.NoError(t, os.Mkdir(dir, 0o755), "golden data is never overwritten")
	synctest.Test(t, func(t *testing.T) {
		u := upgraded{service: newSerialService(t), Alarms: map[string][]int64{}}
		u.network = reaching(u.dir, goldenAddress)
		var err error
		u.ClusterID, err = readClusterID(t.Context(), u.cluster, "notes")
		require.NoError(t, err)
		r := u.startReplica()
		require.NoError(t, r.prove())
		require.NoError(t, u.startReplica().prove()) // leaves a probe and an answer in the cluster
		u.writeHistory(r)

		o := r.start(acme)
		u.setAlarms(o, acme, 10*time.Minute, 48*time.Hour)
		o.PlanStart(func(a Alarms) time.Time { return time.UnixMilli(a.Times[0]) })
		o.stop()
		u.setAlarms(r.start(crashedTenant), crashedTenant, 5*time.Minute)
		synctest.Wait()
		u.save(dir)
	})
}

// writeHistory gives acme rows from empty to many pages, in three epochs, and enough of them for a log.
func (u *upgraded) writeHistory(r *replica) {
	sizes := []int{0, 1, 40, 900, 3, 4000, 12, 9000, 200}
	for epoch, writes := range []int{2 * minGarbageFiles, 30, 5} {
		o := r.start(acme)
		o.write(strings.Repeat("large", 14_000*epoch))
		for i := range writes {
			size := sizes[i%len(sizes)]
			o.write(strings.Repeat(fmt.Sprint(epoch, ".", i, ","), size)[:size])
			time.Sleep(time.Second)
			if i%50 == 7 || i == writes-1 {
				u.Moments = append(u.Moments, goldenMoment{time.Now().UTC(), digestOfNotes(o.notes())})
			}
			time.Sleep(time.Second)
		}
		o.stop()
	}
}

func (u *upgraded) setAlarms(o owner, key string, delays ...time.Duration) {
	o.exec("CREATE TABLE leasenode_alarms (at)")
	for _, delay := range delays {
		o.exec("INSERT INTO leasenode_alarms VALUES (?)", time.Now().Add(delay).Unix())
	}
	u.Alarms[key] = o.alarms().Times
}

func (u *upgraded) save(dir string) {
	page, err := u.cluster.List(u.t.Context(), lease.ListRequest{})
	require.NoError(u.t, err)
	for _, result := range page.Results {
		u.Records = append(u.Records, goldenRecord{result.Record.Key, result.Record.Epoch, result.Record.Attributes})
	}
	text, err := json.MarshalIndent(u.goldenStore, "", " ")
	require.NoError(u.t, err)
	require.NoError(u.t, os.WriteFile(filepath.Join(dir, "store.json"), append(text, '\n'), 0o644))

	var packed bytes.Buffer
	archive := zip.NewWriter(&packed)
	require.NoError(u.t, archive.AddFS(os.DirFS(u.dir)))
	require.NoError(u.t, archive.Close())
	require.NoError(u.t, os.WriteFile(filepath.Join(dir, "store.zip"), packed.Bytes(), 0o644))
}
