//go:build unix

package tenantdb

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/benbjohnson/litestream/file"
	"github.com/stretchr/testify/require"
	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// These tests damage, move or erase the store, which holds the uploads of the tenants' databases. They use three types
// from harness_test.go:
//
//	s  a service: a cluster, and a store in the directory s.dir
//	r  a replica of the service; it embeds s
//	o  an owner: a tenant's open database, which is a table of notes
//
//	r.start(key)       takes the key at a new epoch, without telling its previous owner, and restores the database
//	r.startError(key)  is a start that is expected to fail
//	o.commit("a")      adds a note
//	o.Barrier()        passes when the commits so far are stored; a response waits for it
//	o.write("a")       commits and stores each note, so that each is one upload; an epoch's first is a full snapshot
//	o.notes()          returns all notes, concatenated
//	o.stop()           closes the database, and releases the key; an owner that is not stopped has "crashed"
//	s.files(dir)       lists the store's files under dir
//	s.export(time)     returns the notes that the tenant acme had at that time

// Whichever part of a tenant's latest uploads is missing, the tenant must neither start nor be exported. Other tenants
// are unaffected.
func TestMissingObjectFailsOnlyItsTenant(t *testing.T) {
	s := newService(t)
	r := s.replica()
	r.start(acme).write("a").stop()
	o := r.start(acme).write("b", "c", "d")
	o.stop()
	epoch := o.tenant.replicaDir(2) // the directory with the second owner's uploads
	paths, _ := s.files(epoch)
	require.Len(t, paths, 3)
	// Remove in turn each file of epoch 2, the epoch's directory, and the tenant's directory.
	away := filepath.Join(t.TempDir(), "away")
	for _, path := range append(paths, filepath.Join(s.dir, epoch), filepath.Join(s.dir, epoch, "..")) {
		require.NoError(t, os.Rename(path, away))
		require.ErrorIs(t, r.startError(acme), ErrCorrupt, path)
		_, err := s.export(time.Time{})
		require.ErrorIs(t, err, ErrCorrupt, path)
		r.start("notes/other").write("x").stop()
		require.NoError(t, os.Rename(away, path))
	}
	require.Equal(t, "abcd", r.start(acme).notes())
}

// All uploads disappear after the owner has crashed. The next owner must not take that for a new, empty tenant.
func TestMissingEpochIsNoticedAfterACrash(t *testing.T) {
	r := newService(t).replica()
	r.start(acme).write("a")
	require.NoError(t, os.RemoveAll(filepath.Join(r.dir, dataDir)))
	require.ErrorIs(t, r.startError(acme), ErrCorrupt)
}

func TestCorruptObjectIsNeverRestored(t *testing.T) {
	s := newService(t)
	r := s.replica()
	r.start(acme).write("a", "b").stop()
	paths, _ := s.files(dataDir)
	// paths[0] is the upload of "b", and paths[1] the snapshot with "a". Replace the former with nothing, with the
	// snapshot, and with versions of itself that are truncated or changed in one of the last 40 bytes.
	intact, err := os.ReadFile(paths[0])
	require.NoError(t, err)
	older, err := os.ReadFile(paths[1])
	require.NoError(t, err)
	corruptions := [][]byte{nil, older}
	for i := len(intact) - 40; i < len(intact); i++ {
		flipped := slices.Clone(intact)
		flipped[i] ^= 1
		corruptions = append(corruptions, intact[:i], flipped)
	}
	for i, content := range corruptions {
		require.NoError(t, os.WriteFile(paths[0], content, 0o600))
		require.ErrorIs(t, r.startError(acme), ErrCorrupt, "corruption %d", i)
	}
	notes, err := s.export(time.Now())
	require.NoError(t, err)
	require.Equal(t, "a", notes, "an operator can get the last intact version")
}

// While the store's directory is unmounted, nothing may count as stored, and no tenant may start as if it were new.
func TestMissingMountIsNotAnEmptyStore(t *testing.T) {
	s := newService(t)
	r := s.replica(func(c *Config) { c.Timeout = 200 * time.Millisecond })
	o := r.start(acme)
	mount := s.unmount()
	o.commit("a")
	require.ErrorIs(t, o.Barrier().Wait(t.Context()), ErrNotStored)
	require.ErrorIs(t, r.startError("notes/other"), ErrMissingStore)
	require.ErrorIs(t, s.store(Location{s.dir, "notes"}).Register(t.Context(), s.cluster), ErrMissingStore)
	mount()
	s.await("the commit is stored", o.Barrier().Passed)
}

// Register ties a store and a service to each other. Two empty directories race to become the store of "notes".
func TestRegistrationAllowsOneStorePerService(t *testing.T) {
	s := newService(t)
	results := make(chan error)
	for range 2 {
		store := s.store(Location{t.TempDir(), "notes"})
		go func() { results <- store.Register(t.Context(), s.cluster) }()
	}
	firstErr, secondErr := <-results, <-results
	require.NotEqual(t, firstErr == nil, secondErr == nil, "exactly one of two directories is accepted")

	// A third directory belongs to "notes" in another cluster. Neither this cluster nor another service may use it.
	other := s.store(Location{s.dir, "notes"})
	require.NoError(t, other.Register(t.Context(), leasetest.NewMemory(lease.NewSystemClock())))
	require.ErrorIs(t, other.Register(t.Context(), s.cluster), ErrWrongStore)
	blog := s.store(Location{s.dir, "blog"})
	require.ErrorContains(t, blog.Register(t.Context(), s.cluster), `belongs to the service "notes"`)
}

// An outdated copy of a store must not pass for the store. So each Register writes a growing number, the "stamp", both
// to the store and to the cluster. Here the service moves to a copy of its store, which gets new stamps. The original
// lacks those, and must be rejected, even by a replica that is already running.
func TestOnlyOneCopyOfAStoreIsUsed(t *testing.T) {
	s := newService(t)
	r := s.replica()
	o := r.start(acme).write("a")
	moved := s.store(Location{t.TempDir(), "notes"})
	require.NoError(t, os.CopyFS(moved.url, os.DirFS(s.dir)))
	// Neither a stray file nor the far higher stamp of another cluster may make the original look current.
	for _, stray := range []string{stampsDir + "/Thumbs.db", stampName(1e15)} {
		require.NoError(t, r.config.Store.putBytes(t.Context(), stray, nil))
	}

	// The original is unmounted during the move, so the running replica's check of its store fails, and must be
	// retried.
	mount := s.unmount()
	// Register often enough for the copy's oldest stamps to be deleted.
	for range 2 * keptStamps {
		require.NoError(t, moved.Register(t.Context(), s.cluster))
	}
	mount()

	// The copy has the latest stamp, and keptStamps older ones. An empty registration demands no particular stamp, so
	// checkStamps only lists them.
	stamps, err := moved.checkStamps(t.Context(), registration{})
	require.NoError(t, err)
	require.Len(t, stamps, keptStamps+1)

	// The original is back, but lacks the latest stamp. Both a new replica and the running one must reject it.
	require.ErrorIs(t, s.store(Location{s.dir, "notes"}).Register(t.Context(), s.cluster), ErrWrongStore)
	s.await("the running replica has noticed", func() bool { return o.Context().Err() != nil })
	require.ErrorIs(t, r.startError("notes/other"), ErrWrongStore)
}

// Forgetting a tenant erases its objects up to an epoch. Here another cluster, whose epochs are unrelated, tries that
// on this store. It must notice that the objects are not its own.
func TestForgetSparesTheHigherEpochsOfAnotherCluster(t *testing.T) {
	r := newService(t).replica()
	r.start(acme).write("a")
	r.start(acme)
	other := r.store(Location{r.dir, "notes"})
	other.clusterID = "other"
	_, err := other.tenant(acme).eraseForgotten(t.Context(), 1) // up to epoch 1, whose data epoch 2 still needs
	require.ErrorIs(t, err, ErrForeign)
	require.Equal(t, "a", r.start(acme).notes())
}

// Forgetting a tenant must erase all its objects. The test goes through three cases, each of which ends with none left.
func TestForgetErasesOpenAndIdleTenants(t *testing.T) {
	s := newService(t)
	awaitEmpty := func() {
		s.await("the tenant has no object", func() bool {
			files, _ := s.files(dataDir)
			markers, _ := s.files(markersDir)
			return len(files)+len(markers) == 0
		})
	}

	// 1. The tenant is forgotten while its database is open.
	r := s.replica()
	o := r.start(acme).write("a")
	require.NoError(t, o.lease.Forget(t.Context()))
	require.ErrorIs(t, o.Barrier().Wait(t.Context()), ErrNotStored)
	o.stop()
	awaitEmpty()

	// 2. The tenant is forgotten while no proxy runs. Its objects are ignored, and the next proxy to start deletes
	// them.
	r.start(acme).write("b").stop()
	require.NoError(t, r.Close()) // no proxy sees the next forget
	require.NoError(t, s.acquire(acme).Forget(t.Context()))
	unerased, err := o.tenant.listForNewOwner(t.Context(), s.acquire(acme))
	require.NoError(t, err)
	require.Zero(t, unerased.Head()) // a new owner finds no version to restore
	r = s.replica()
	awaitEmpty()

	// 3. An upload arrives after the erasure. The daily cleanup deletes it.
	require.NoError(t, r.config.Store.putBytes(t.Context(), o.tenant.replicaDir(1)+"/late.tmp", nil))
	require.NoError(t, r.cleanUp(t.Context()))
	awaitEmpty()
}

func TestCleanupExpiresTheHistoryOfIdleTenants(t *testing.T) {
	s := newService(t)
	clock := leasetest.NewManualClock(time.Now())
	r := s.replica(func(c *Config) { c.Clock = clock })
	r.start("notes/open").write("a").stop()
	r.start("notes/open").write("b")
	r.start(acme).write("a").stop()
	o := r.start(acme).write("b")
	o.stop()
	require.NoError(t, r.config.Store.putBytes(t.Context(), o.tenant.replicaDir(1)+"/crashed.tmp", nil))

	// The store has five files: two snapshots for each of two tenants, and the temporary file. Clean up twice:
	//   - Now, only the temporary file is deleted, which leaves 4.
	//   - Two hours later, the retention of an hour has passed. The older snapshots are deleted, which leaves 2.
	for _, want := range []int{4, 2} {
		require.NoError(t, r.cleanUp(t.Context()))
		s.await("the garbage is deleted", func() bool {
			paths, _ := s.files(dataDir)
			return len(paths) == want
		})
		clock.Advance(2 * time.Hour)
	}
	require.Equal(t, "ab", r.start(acme).notes())
}

// instant returns a time that separates the uploads so far from all later ones. Their timestamps are in milliseconds,
// so it waits for the next millisecond.
func (s *service) instant() time.Time {
	now := time.Now()
	s.await("the next millisecond", func() bool { return time.Now().UnixMilli() > now.UnixMilli() })
	return now
}

// Two owners write twice each, an import replaces the database, and a third owner writes. Each of these versions must
// be exportable by its time.
func TestExportFindsEarlierVersionsAcrossMovesAndImports(t *testing.T) {
	s := newService(t)
	r := s.replica()
	beginning := s.instant()
	times := map[string]time.Time{} // from the expected notes to the time at which the database had them
	for range 2 {
		o := r.start(acme)
		for range 2 {
			notes := o.write("a").notes()
			times[notes] = s.instant()
		}
	}

	// Import a database that is still open, and has another page size.
	path := filepath.Join(t.TempDir(), "in use %41.db") // the name must not be decoded as a URI
	source := connect(t, path)
	source.exec("PRAGMA page_size = 65536; PRAGMA journal_mode = WAL")
	source.commit("imported")
	snapshot, err := NewSnapshot(t.Context(), path)
	require.NoError(t, err)
	defer snapshot.Close()
	require.NoError(t, r.config.Store.Import(t.Context(), s.acquire(acme), snapshot))
	times["imported"] = s.instant()
	r.start(acme).write("!")
	times["imported!"] = time.Time{} // the zero time selects the current version

	for want, at := range times {
		notes, err := s.export(at)
		require.NoError(t, err)
		require.Equal(t, want, notes)
	}
	_, err = s.export(beginning)
	require.ErrorContains(t, err, "the oldest retained version")
}

func TestExportIgnoresCorruptionOfOtherVersions(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a", "b")
	r.start(acme).write("c")
	paths, _ := r.files(o.tenant.replicaDir(1))
	require.NoError(t, os.Truncate(paths[0], 0)) // a file of epoch 1; epoch 2 has its own snapshot
	notes, err := r.export(time.Now())
	require.NoError(t, err)
	require.Equal(t, "abc", notes)
}

func TestImportRejectsWhatIsNotADatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	c := connect(t, path)
	c.commit("a")
	corrupt, err := os.ReadFile(path)
	require.NoError(t, err)
	clear(corrupt[4096:]) // all but the first page
	for _, content := range [][]byte{nil, []byte("CREATE TABLE notes (body)"), corrupt} {
		require.NoError(t, os.WriteFile(path, content, 0o600))
		_, err := NewSnapshot(t.Context(), path)
		require.ErrorContains(t, err, path)
	}
}

// An export has only the application's tables, needs no WAL, and never overwrites a file. Litestream can restore the
// same data from the store, even after most of the 40 uploads have been merged.
func TestExportIsOrdinaryAndLitestreamReadsTheStore(t *testing.T) {
	r := newService(t).replica(withoutHistory)
	o := r.start(acme)
	o.exec("CREATE TABLE large AS SELECT randomblob(100000)")
	o.write(slices.Repeat([]string{"a"}, 40)...)
	r.await("the uploads are compacted", func() bool {
		paths, _ := r.files(dataDir)
		return len(paths) < 12
	})
	o.stop()
	request := ExportRequest{Key: acme, Path: filepath.Join(t.TempDir(), "export.db")}
	result, err := r.config.Store.Export(t.Context(), request)
	require.NoError(t, err)
	exported := connect(t, request.Path)
	require.Equal(t, "large,notes", exported.query("SELECT group_concat(name) FROM sqlite_schema"))
	require.Equal(t, "delete", exported.query("PRAGMA journal_mode"))
	_, err = r.config.Store.Export(t.Context(), request)
	require.ErrorIs(t, err, fs.ErrExist)

	options := litestream.RestoreOptions{OutputPath: request.Path + "2"}
	reader := litestream.NewReplicaWithClient(nil, file.NewReplicaClient(result.Replica))
	require.NoError(t, reader.Restore(t.Context(), options))
	require.Len(t, connect(t, options.OutputPath).notes(), 40)
}

func TestServiceOfRejectsKeysThatNoTenantHas(t *testing.T) {
	for _, key := range []string{
		"acme", "/acme", "notes/", "notes/..", "notes/a/b", "notes/a b", "notes/a!b", "notes/%",
	} {
		_, err := ServiceOf(key)
		require.Equal(t, lease.CodeInvalid, lease.CodeOf(err), key)
	}
}

// Names are part of the store's format, so later versions must keep them.
func TestObjectNamesAreStable(t *testing.T) {
	store := newService(t).store(Location{t.TempDir(), "notes"})
	tenant := store.tenant("notes/acme")
	for name, f := range map[string]catalog.File{
		"9/0000000000000001-0000000000000020.ltx": {Epoch: 12, Min: 1, Max: 32},
		"1/0000000000000002-0000000000000020.ltx": {Epoch: 12, Min: 2, Max: 32},
		"0/0000000000000021-0000000000000021.ltx": {Epoch: 12, Min: 33, Max: 33},
	} {
		parsed, ok := tenant.parseFile(objects.Object{Name: "data/acme/00000000000000000012/ltx/" + name})
		require.True(t, ok, name)
		require.Equal(t, f, parsed)
	}
	marker, ok := tenant.parseMarker(objects.Object{Name: "markers/acme/00000000000000000013-12-33-id"})
	require.True(t, ok)
	require.Equal(t, catalog.Marker{Epoch: 13, Version: catalog.Version{Epoch: 12, TXID: 33}, Cluster: "id"}, marker)
	require.Equal(t, "Acme!37036cd8f9746d335038eca92f8a73ae", store.tenant(acme).dir)
	require.Equal(t, acme, store.tenant(acme).key())
}

// After a downgrade, the advice for a corrupt database would discard intact data.
func TestStoreOfANewerFormatIsNotCorrupt(t *testing.T) {
	s := newService(t)
	store := s.store(Location{s.dir, "notes"})
	require.NoError(t, store.putBytes(t.Context(), objects.Manifest, []byte(`{"format":2,"service":"notes"}`)))
	err := store.Register(t.Context(), s.cluster)
	require.ErrorContains(t, err, "upgrade leasenode")
	require.NotErrorIs(t, err, ErrCorrupt)
}

// The checksum covers the pages after decompression, so a change that leaves them as they were may pass.
func TestChangedByteNeverRestoresOtherData(t *testing.T) {
	r := newService(t).replica()
	r.start(acme).write("a", "b").stop()
	paths, _ := r.files(dataDir)
	require.Len(t, paths, 2)
	for _, path := range paths {
		intact, err := os.ReadFile(path)
		require.NoError(t, err)
		for i := 0; i < len(intact); i += testsize.Pick(1, 7) {
			changed := slices.Clone(intact)
			changed[i] ^= 0xff
			require.NoError(t, os.WriteFile(path, changed, 0o600))
			if notes, err := r.export(time.Time{}); err == nil {
				require.Equal(t, "ab", notes, "byte %d of %s", i, path)
			} else {
				require.ErrorIs(t, err, ErrCorrupt, "byte %d of %s", i, path)
			}
		}
		require.NoError(t, os.WriteFile(path, intact, 0o600))
	}
}

// The file must be rejected by name after its download, before Litestream allocates 4 GiB for the page.
func TestCorruptPageLengthIsNotAllocated(t *testing.T) {
	r := newService(t).replica()
	r.start(acme).write("a").stop()
	paths, _ := r.files(dataDir)
	content, err := os.ReadFile(paths[0])
	require.NoError(t, err)
	content[ltx.HeaderSize+ltx.PageHeaderSize] = 0xff
	require.NoError(t, os.WriteFile(paths[0], content, 0o600))
	err = r.startError(acme)
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, filepath.Base(paths[0]))
}
