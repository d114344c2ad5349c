package catalog_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// Each owner of a tenant uploads its commits as files, which it numbers from 1 under its own epoch. Its first upload is
// a snapshot of the whole database, and compaction later merges consecutive uploads. A "version" is the database after
// some upload, and the "head" is the current version. A "chain" is the files that restore a version.

// file returns the file with the uploads from first to last of an epoch.
func file(epoch, first, last uint64) catalog.File {
	return catalog.File{Epoch: epoch, Min: first, Max: last}
}

// marker returns the record by which the owner of epoch declares that it has restored the version that f ends with.
func marker(epoch uint64, f catalog.File) catalog.Marker {
	return catalog.Marker{Epoch: epoch, Version: f.Version(), Cluster: "ours"}
}

// An upload is late if it arrives after the next owner has restored the database. It must be garbage, not history.
//
//	epoch  has restored         uploads  of which late
//	1      nothing              1, 2, 3  3
//	2      upload 2 of epoch 1  1        1
//	3      upload 2 of epoch 1  1, 2     2
//	4      upload 1 of epoch 3  none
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

// The space for old versions is a multiple of the database's size. If the database shrinks from 100 MB to nothing, that
// limit must not shrink with it and discard the large version.
func TestHistorySurvivesADatabaseThatShrinks(t *testing.T) {
	large := file(1, 1, 1)
	large.Size = 100 << 20
	c := catalog.Catalog{Files: []catalog.File{large, file(2, 1, 1)}}
	require.Empty(t, c.Garbage(time.Time{}, time.Hour).Files)
}

// The database was last owned at epoch 7 of the cluster "ours". Any higher epoch of that cluster may continue it.
// Another cluster may be using the store by mistake, so its epoch must be higher by more than ClusterGap.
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

// writer simulates the successive owners of a tenant. It assumes the worst case for compaction: each write changes
// other pages, so a merged file is as large as all its inputs.
type writer struct {
	catalog.Catalog
	retention time.Duration
	now       time.Time
	epoch     uint64
	chain     []catalog.File // restores the latest upload of the current epoch
	uploads   []catalog.File // all that were ever made
}

// move gives the tenant to a new owner, which records in a marker that it has restored the head.
func (w *writer) move() {
	w.epoch++
	w.chain = nil
	w.Markers = append(w.Markers, catalog.Marker{Epoch: w.epoch, Version: w.Head()})
}

// store adds f to the catalog and the chain, with the current time and the given size. A snapshot always has the
// size of the database.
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

// A tenant is written at random times over about three days. The test checks two bounds of docs/guides/sqlite.md:
//
//   - The stored files never exceed maxCopies times the size of the database, plus the 1 MiB (1<<20) that compaction
//     ignores as negligible.
//   - Old versions are thinned out, but the gap between them is at most a quarter of their age, plus a minute. For
//     example, an export as of 8 hours ago gets a version that was current at most 8 h + 2 h + 1 min ago.
//
// The values of maxCopies are:
//
//   - 2 without history, because compaction merges a chain that exceeds twice the database into one snapshot.
//   - 70 if every write follows a move, which makes each version a full copy. Thinning keeps about 4 versions for each
//     doubling of age, and 48 h is about 12 doublings of a minute. That makes about 48, and the guide promises 70.
//   - 35 for rare moves, where versions share pages. This is only the test's allowance, and not a documented limit.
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
			maxGap := int64(144*time.Hour) / int64(writes) // the gaps average half of this, which adds up to 72 h
			for i := range writes {
				if i%test.writesPerMove == 0 {
					w.move()
				}
				w.now = w.now.Add(time.Duration(random.Int64N(maxGap)))
				w.write()
				// Compaction merges uploads once there are 32. The other 16 allow for the snapshot and merged files.
				require.LessOrEqual(t, len(w.chain), 48)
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
