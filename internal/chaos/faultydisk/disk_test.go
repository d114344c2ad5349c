package faultydisk_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultydisk"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// openStores opens stores on d whose log has the entries 1 to 5, of term 1.
func openStores(t *testing.T, d *faultydisk.Disk, dir string) *storage.Stores {
	t.Helper()
	stores, err := d.Open(storage.Config{
		Dir: dir, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: func(error) {}, OnHang: func(error) {}, IsLeader: func() bool { return false },
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = stores.Close() })
	for i := range uint64(5) {
		require.NoError(t, stores.Logs.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: []byte("entry")}))
	}
	return stores
}

// writeSnapshot writes a snapshot as raft does.
func writeSnapshot(stores *storage.Stores, last raft.Log) error {
	sink, err := stores.Snapshots.Create(1, last.Index, last.Term, raft.Configuration{}, 1, nil)
	if err != nil {
		return err
	}
	if _, err := sink.Write([]byte(content)); err != nil {
		return err
	}
	return sink.Close()
}

const content = "snapshot data"

// A deadly disk kills its node at one of three random points in each snapshot, and a healthy disk never does.
// Here Die only counts the kills, so every snapshot goes on to complete.
func TestDeadlyDiskKillsDuringSnapshot(t *testing.T) {
	dir := t.TempDir()
	var events []faults.Event
	died := map[string]int{}
	d := faultydisk.New()
	d.OnEvent = func(e faults.Event) { events = append(events, e) }
	d.Die = func() {
		last := events[len(events)-1]
		died[last.Detail]++
		unfinished, err := filepath.Glob(filepath.Join(dir, "snapshots", "*.tmp"))
		reportedFinal := strings.Contains(last.Detail, ", finalized")
		isFinal := len(unfinished) == 0
		if err != nil || reportedFinal != isFinal || last.What != faults.Killed {
			t.Errorf("event %+v does not match the unfinished snapshots %v (%v)", last, unfinished, err)
		}
	}
	stores := openStores(t, d, dir)
	// A snapshot that ends at an entry of the log counts as taken locally, and any other as received.
	require.NoError(t, writeSnapshot(stores, raft.Log{Index: 4, Term: 1}))
	require.Empty(t, died)
	require.NoError(t, d.Set(faults.DiskDeadly))
	require.NoError(t, writeSnapshot(stores, raft.Log{Index: 5, Term: 1}))
	require.Contains(t, events[0].Detail, faults.SnapshotTaken)
	require.NoError(t, writeSnapshot(stores, raft.Log{Index: 5, Term: 2})) // in the log, entry 5 has term 1
	require.Contains(t, events[1].Detail, faults.SnapshotReceived)
	clear(died)

	// Write enough snapshots to hit each of the random points.
	const snapshots, firstIndex = 60, 10
	for i := range uint64(snapshots) {
		require.NoError(t, writeSnapshot(stores, raft.Log{Index: firstIndex + i, Term: 2}))
	}
	total := 0
	for _, point := range []string{"half written", "written but not finalized", "finalized but not yet used"} {
		kills := died["at a snapshot received, "+point]
		require.Positive(t, kills, "kills at %q: %v", point, died)
		total += kills
	}
	require.Equal(t, snapshots, total, "one kill per snapshot: %v", died)

	// The last snapshot is complete.
	metas, err := stores.Snapshots.List()
	require.NoError(t, err)
	require.NotEmpty(t, metas)
	require.EqualValues(t, firstIndex+snapshots-1, metas[0].Index)
	require.EqualValues(t, len(content), metas[0].Size)
}

func TestReadOnlyDiskRejectsWrites(t *testing.T) {
	d := faultydisk.New()
	dir := t.TempDir()
	stores := openStores(t, d, dir)
	require.NoError(t, d.Set(faults.DiskReadOnly))
	if err := writeSnapshot(stores, raft.Log{Index: 4, Term: 1}); !errors.Is(err, syscall.EROFS) {
		t.Errorf("write error = %v, want EROFS", err)
	}
	if found, err := os.ReadDir(filepath.Join(dir, "snapshots")); err != nil || len(found) > 0 {
		t.Errorf("snapshot directory = %v, %v, want no files", found, err)
	}
	var failed *storage.Error
	if err := stores.Logs.StoreLog(&raft.Log{Index: 6, Term: 1}); !errors.As(err, &failed) || !errors.Is(err, syscall.EROFS) {
		t.Errorf("write error = %v, want EROFS", err)
	}
}
