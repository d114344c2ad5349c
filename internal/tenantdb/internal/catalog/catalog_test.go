package catalog_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// file returns the file with the uploads from first to last of an epoch.
func file(epoch, first, last uint64) catalog.File {
	return catalog.File{Epoch: epoch, Min: first, Max: last}
}

// marker returns the marker by which epoch says that it has had the version of f.
func marker(epoch uint64, f catalog.File) catalog.Marker {
	return catalog.Marker{Epoch: epoch, Version: f.Version(), Cluster: "ours"}
}

// Epochs 2 and 3 have both restored upload 2 of epoch 1, and epoch 4 has restored upload 1 of epoch 3. Each of the
// first three epochs has one more upload, which its successor has not seen.
func TestHistoryOmitsLateUploads(t *testing.T) {
	late := []catalog.File{file(1, 3, 3), file(2, 1, 1), file(3, 2, 2)}
	history := []catalog.File{file(1, 1, 1), file(1, 2, 2), file(3, 1, 1)}
	c := catalog.Catalog{
		Files:   slices.Concat(late, history),
		Markers: []catalog.Marker{marker(2, history[1]), marker(3, history[1]), marker(4, history[2])},
	}
	require.Equal(t, history[2].Version(), c.Head())
	require.Equal(t, history, c.History())
	require.Equal(t, late, c.Garbage(time.Time{}, time.Hour).Files)
}

func TestGarbageIsEmptyIfTheHeadIsIncomplete(t *testing.T) {
	c := catalog.Catalog{Files: []catalog.File{file(1, 1, 1), file(2, 1, 1), file(2, 3, 3)}}
	_, err := c.Chain(c.Head())
	require.EqualError(t, err, "upload 2 of epoch 2 is missing")
	require.Zero(t, c.Garbage(time.Now(), 0))
}

func TestHistorySurvivesADatabaseThatShrinks(t *testing.T) {
	large := file(1, 1, 1)
	large.Size = 100 << 20
	c := catalog.Catalog{Files: []catalog.File{large, file(2, 1, 1)}}
	require.Empty(t, c.Garbage(time.Time{}, time.Hour).Files)
}

func TestCatalogAdmitsAnotherClusterOnlyFarAbove(t *testing.T) {
	c := catalog.Catalog{Markers: []catalog.Marker{marker(7, catalog.File{})}}
	require.False(t, c.Admits("ours", 7))
	require.True(t, c.Admits("ours", 8))
	require.False(t, c.Admits("other", 1))
	require.False(t, c.Admits("other", 7+catalog.ClusterGap))
	require.True(t, c.Admits("other", 8+catalog.ClusterGap))
}

func TestCompactionWorksOffABacklogInSteps(t *testing.T) {
	var chain []catalog.File
	for id := range uint64(1000) {
		chain = append(chain, file(1, id+1, id+1))
	}
	for inputs := catalog.Compaction(chain, 0); inputs != nil; inputs = catalog.Compaction(chain, 0) {
		require.Less(t, len(inputs), 300, "each needs a file descriptor")
		chain = catalog.Insert(chain, file(1, inputs[0].Min, inputs[len(inputs)-1].Max))
	}
	require.Len(t, chain, 1)
}

const databaseBytes = 10 << 20

// writer uses a catalog as the owners of a tenant do. Its writes change distinct pages, which compacts worst.
type writer struct {
	catalog.Catalog
	retention time.Duration
	now       time.Time
	epoch     uint64
	chain     []catalog.File
	uploads   []catalog.File // all that were ever made
}

// move begins the next epoch, whose owner marks the version that it restores.
func (w *writer) move() {
	w.epoch++
	w.chain = nil
	w.Markers = append(w.Markers, catalog.Marker{Epoch: w.epoch, Version: w.Head()})
}

func (w *writer) store(f catalog.File, size int64) catalog.File {
	f.Size = size
	f.Time = w.now
	if f.IsSnapshot() {
		f.Size = databaseBytes
	}
	w.Files = append(w.Files, f)
	w.chain = catalog.Insert(w.chain, f)
	return f
}

// write uploads 8 KiB, and then compacts and deletes garbage when a real owner would.
func (w *writer) write() {
	id := uint64(1)
	if len(w.chain) > 0 {
		id += w.chain[len(w.chain)-1].Max
	}
	w.uploads = append(w.uploads, w.store(file(w.epoch, id, id), 8<<10))
	inputs := catalog.Compaction(w.chain, databaseBytes)
	if inputs != nil {
		w.store(file(w.epoch, inputs[0].Min, id), size(inputs))
	}
	if inputs != nil || id == 1 {
		w.Catalog = w.Without(w.Garbage(w.now, w.retention))
	}
}

func size(files []catalog.File) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}

// versionAt returns the last version that is not later than at.
func versionAt(files []catalog.File, at time.Time) (v catalog.Version) {
	for _, f := range files {
		if !f.Time.After(at) {
			v = f.Version()
		}
	}
	return v
}

// A tenant is written at random times over about three days. The store must never exceed maxCopies times the size
// of the database. Afterward, an export for any time within the retention may be too old by at most a quarter of
// that time's age, plus a minute. These bounds are those of docs/guides/sqlite.md.
func TestSpaceIsBoundedAndHistoryIsPrecise(t *testing.T) {
	writes := testsize.Pick(10_000, 1000)
	for name, test := range map[string]struct {
		retention     time.Duration
		writesPerMove int
		maxCopies     int64
	}{
		"no history":  {retention: 0, writesPerMove: 500, maxCopies: 2},
		"rare moves":  {retention: 48 * time.Hour, writesPerMove: writes, maxCopies: 35},
		"every write": {retention: 48 * time.Hour, writesPerMove: 1, maxCopies: 70},
	} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			w := &writer{retention: test.retention, now: time.Unix(1e9, 0)}
			for i := range writes {
				if i%test.writesPerMove == 0 {
					w.move()
				}
				w.now = w.now.Add(time.Duration(random.Int64N(int64(144*time.Hour) / int64(writes))))
				w.write()
				require.LessOrEqual(t, len(w.chain), 48) // 32 recent uploads, and a few merged files
				require.LessOrEqual(t, size(w.Files), test.maxCopies*databaseBytes+1<<20)
				require.Less(t, len(w.Files)+len(w.Markers), 1000, "one page of a listing")
			}
			chain, err := w.Chain(w.Head())
			require.NoError(t, err)
			require.Equal(t, w.chain, chain)
			history := w.History()
			for age := time.Duration(0); age < test.retention; age += 10 * time.Minute {
				at := w.now.Add(-age)
				oldestAllowed := versionAt(w.uploads, at.Add(-age/4-time.Minute))
				require.GreaterOrEqual(t, versionAt(history, at).Compare(oldestAllowed), 0, "%v ago", age)
			}
		})
	}
}
