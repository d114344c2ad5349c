//go:build unix

package tenantdb

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"
	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/internal/base/diskspace"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// archived returns the paths of the archives' objects whose last element begins with prefix, oldest first.
func (s *service) archived(prefix string) (paths []string) {
	paths, _ = filepath.Glob(filepath.Join(s.dir, historyDir, "*", prefix+"*"))
	version := func(path string) catalog.Version {
		v, _ := catalog.ParseVersion(strings.Split(filepath.Base(path), "-")[1])
		return v
	}
	slices.SortFunc(paths, func(a, b string) int { return version(a).Compare(version(b)) })
	return paths
}

// moment is a time, and what the tenant had then.
type moment struct {
	at      time.Time
	notes   string
	version catalog.Version
}

// chronicle is a service on a fake clock, with a model of one tenant's history.
type chronicle struct {
	*service
	moments []moment
}

func chronicleTest(t *testing.T, test func(*chronicle)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(&chronicle{service: newSerialService(t)}) })
}

func skipIfShort(t *testing.T) {
	testsize.Full(t, "takes hundreds of writes")
}

// record adds the tenant's state to the model.
func (c *chronicle) record(notes string, v catalog.Version) {
	time.Sleep(20 * time.Millisecond)
	c.moments = append(c.moments, moment{c.clock.Wall(), notes, v})
	time.Sleep(20 * time.Millisecond)
}

func (c *chronicle) notes() string {
	if len(c.moments) == 0 {
		return ""
	}
	return c.moments[len(c.moments)-1].notes
}

func (c *chronicle) write(o owner, count int) owner {
	for range count {
		note := fmt.Sprint(len(c.moments), ",")
		o.write(note)
		o.mu.Lock()
		head := o.objects.Head()
		o.mu.Unlock()
		c.record(c.notes()+note, head)
	}
	return o
}

// check exports a moment. An export that is not exact must say so, and have an earlier state.
func (c *chronicle) check(i int) exported {
	c.t.Helper()
	notes, result, err := c.exportAs(ExportRequest{At: c.moments[i].at})
	require.NoError(c.t, err, "moment %d", i)
	got := slices.IndexFunc(c.moments, func(m moment) bool { return m.version == result.Version })
	require.GreaterOrEqual(c.t, got, 0, "%v was never current", result.Version)
	require.Equal(c.t, c.moments[got].notes, notes, "moment %d", i)
	switch {
	case result.Exact:
		require.Equal(c.t, i, got)
	case !result.ClocksDisagree:
		require.LessOrEqual(c.t, got, i)
		require.True(c.t, got == i || result.IncompleteSince.Before(c.moments[got+1].at), "%+v", result)
	}
	return result
}

// inexact returns those of every step'th moment whose exports are not exact.
func (c *chronicle) inexact(step int) (indexes []int) {
	for i := 0; i < len(c.moments); i += step {
		if !c.check(i).Exact {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// grown returns the owner of a database that is too large for each merge to give a snapshot.
func (c *chronicle) grown(r *replica) owner {
	o := r.start(acme).grow(1 << 20)
	c.record("", o.chainFiles()[0].Version)
	return o
}

func (c *chronicle) history() History {
	h, err := c.store(Location{c.dir, "notes"}).History(c.t.Context(), Floors{}, acme)
	require.NoError(c.t, err)
	return h
}

func (r *replica) dropped(reason string) float64 {
	var m dto.Metric
	require.NoError(r.t, r.config.Metrics.droppedHistory.WithLabelValues(reason).Write(&m))
	return m.GetCounter().GetValue()
}

// withLogs returns a stopped tenant with three logs in one segment.
func (c *chronicle) withLogs() *replica {
	r := c.replica()
	o := c.grown(r)
	for len(c.archived("log-")) < 3 {
		c.write(o, 10)
	}
	c.write(o, 10).stop()
	return r
}

func TestHistoryIsExactInACopyWithOtherTimes(t *testing.T) {
	testsize.Full(t, "makes hundreds of uploads")
	chronicleTest(t, func(c *chronicle) {
		r := c.withLogs()
		paths, _ := c.files(pages)
		require.Less(c.t, len(paths), 100)
		require.Less(c.t, r.objects.down.Load(), int64(100<<10), "the owner has had the uploads on its disk")
		list := func() (all []Summary) {
			_, err := r.config.Store.List(c.t.Context(), Floors{}, func(s Summary) error { all = append(all, s); return nil })
			require.NoError(c.t, err)
			return all
		}
		summaries, history := list(), c.history()
		require.Len(c.t, history.Periods, 1)
		require.WithinDuration(c.t, c.moments[len(c.moments)-1].at, summaries[0].LastWrite, 30*time.Millisecond)

		var bytes int64
		require.NoError(c.t, filepath.Walk(c.dir, func(path string, info fs.FileInfo, _ error) error {
			if strings.Contains(path, "/t-") && !info.IsDir() {
				bytes += info.Size()
			}
			return os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0))
		}))
		require.Equal(c.t, bytes, summaries[0].Bytes)
		require.Equal(c.t, summaries, list())
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.Equal(c.t, history.Periods, c.history().Periods)
		require.Empty(c.t, c.inexact(29))
	})
}

func TestDamagedHistoryCostsOnlyItsPeriod(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		r := c.withLogs()
		log := c.archived("log-")[1]
		entry, _ := r.config.Store.tenant(acme).parseEntry(strings.TrimPrefix(log, c.dir+"/"))
		var within []int
		for i := 0; i < len(c.moments); i += 53 {
			if entry.Leads(c.moments[i].version) {
				within = append(within, i)
			}
		}
		require.NotEmpty(c.t, within)

		for path, want := range map[string][]int{log: within, c.archived(pages)[0]: nil, c.archived("base-")[0]: nil} {
			intact, err := os.ReadFile(path)
			require.NoError(c.t, err)
			flipped := slices.Concat(intact, []byte{0})
			flipped[len(intact)/2] ^= 1
			for _, content := range [][]byte{flipped, intact[:len(intact)/2], nil} {
				require.NoError(c.t, os.WriteFile(path, content, 0o600))
				if content == nil {
					require.NoError(c.t, os.Remove(path))
				}
				require.Equal(c.t, want, c.inexact(53), path)
				if want != nil && content != nil {
					require.Equal(c.t, []string{strings.TrimPrefix(path, c.dir+"/")}, c.check(want[0]).Corrupt)
				}
			}
			require.NoError(c.t, os.WriteFile(path, intact, 0o600))
		}

		require.NoError(c.t, os.RemoveAll(filepath.Join(c.dir, historyDir)))
		require.NoError(c.t, os.WriteFile(filepath.Join(c.dir, historyDir), nil, 0o600)) // so that it cannot be listed
		notes, err := c.export(time.Time{})
		require.NoError(c.t, err)
		require.Equal(c.t, c.notes(), notes)
		require.Equal(c.t, c.notes(), r.start(acme).notes())
	})
}

// A log that has arrived late has some of the uploads of the next owner's log.
func TestCorruptLogCostsNothingThatAnotherLogHas(t *testing.T) {
	s := newService(t)
	require.NoError(t, os.CopyFS(s.dir, os.DirFS("testdata/format2-history")))
	logged, _ := s.files(pages + "1.1.2-")
	require.NoError(t, os.Remove(logged[0]))
	intact := s.archived("log-")[0]
	content, err := os.ReadFile(intact)
	require.NoError(t, err)
	late := filepath.Join(filepath.Dir(intact), "log-1.2.5-946684800000-946684800160-from-1.1.1.tar.gz")
	require.NoError(t, os.WriteFile(late, content[:len(content)-1], 0o600))

	notes, result, err := s.exportAs(ExportRequest{At: time.UnixMilli(946684800050)})
	require.NoError(t, err)
	require.Equal(t, "0,1,", notes)
	require.True(t, result.Exact)
	require.Equal(t, []string{strings.TrimPrefix(late, s.dir+"/")}, result.Corrupt)
}

// The next owner has to download the uploads of a killed one.
func TestDamagedUploadLeavesAGapInTheHistory(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"corrupt": func(path string) error { return os.WriteFile(path, make([]byte, 300), 0o600) },
		"missing": os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			chronicleTest(t, func(c *chronicle) {
				c.write(c.grown(c.replica()), 70)
				r := c.replica()
				o := r.start(acme)
				paths, _ := c.files(pages + "1.1.10-")
				require.NoError(c.t, damage(paths[0]))
				c.write(o, minGarbageFiles)
				require.EqualValues(c.t, 1, r.dropped(droppedForDamage))
				for i, isExact := range map[int]bool{0: true, 7: true, 10: false, 20: false, 30: false, 40: true, 80: true, 190: true} {
					require.Equal(c.t, isExact, c.check(i).Exact, "moment %d", i)
				}
				require.Len(c.t, c.history().Periods, 2)
			})
		})
	}
}

// headerOnlyStore fails each read of more than the header of one file.
type headerOnlyStore struct {
	objects.Store
	path string
	fail func(path string) error
}

func (s headerOnlyStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if strings.HasSuffix(s.path, name) && part.Length > ltx.HeaderSize {
		return nil, s.fail(s.path)
	}
	return s.Store.Get(ctx, name, part)
}

// exportWithHeaderOnly exports acme through a [headerOnlyStore].
func (s *service) exportWithHeaderOnly(at time.Time, path string, fail func(path string) error) (notes string, err error) {
	store := s.store(Location{s.dir, "notes"})
	store.objects.Store = headerOnlyStore{store.objects.Store, path, fail}
	notes, _, err = s.exportNearest(store, ExportRequest{At: at})
	return notes, err
}

func failForGood(string) error { return objects.Permanent(objects.ErrUnavailable) }

func TestCorruptTimeOfTheNextUploadMakesAnExportInexact(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		c.write(c.grown(c.replica()), 3).stop()
		paths, _ := c.files(pages + "1.1.4-")
		content, err := os.ReadFile(paths[0])
		require.NoError(c.t, err)
		content[35] ^= 2 // 99 days later
		require.NoError(c.t, os.WriteFile(paths[0], content, 0o600))
		require.Equal(c.t, []string{strings.TrimPrefix(paths[0], c.dir+"/")}, c.check(3).Corrupt)

		_, err = c.exportWithHeaderOnly(c.moments[3].at, paths[0], failForGood)
		require.ErrorIs(c.t, err, objects.ErrUnavailable, "the time could not be verified")
	})
}

// The export takes the time from the upload, but restores the version from a merged file, which is intact.
func TestCorruptTimeSelectsNoLaterVersion(t *testing.T) {
	s := newService(t)
	require.NoError(t, os.CopyFS(s.dir, os.DirFS("testdata/format2-history")))
	require.NoError(t, os.RemoveAll(filepath.Join(s.dir, historyDir)))
	paths, _ := s.files(pages + "1.1.")
	dir := local.Dir(filepath.Dir(paths[0]))
	var files []catalog.File
	for _, path := range paths {
		f, _ := local.ParseFileName(filepath.Base(path))
		files = append(files, f)
	}
	_, err := dir.Merge(t.Context(), files)
	require.NoError(t, err)
	content, err := os.ReadFile(paths[2])
	require.NoError(t, err)
	content[39] ^= 16 // from 80 ms to 64 ms
	require.NoError(t, os.WriteFile(paths[2], content, 0o600))
	at := time.UnixMilli(946684800070)

	notes, result, err := s.exportAs(ExportRequest{At: at})
	require.NoError(t, err)
	require.Equal(t, "0,1,", notes)
	require.True(t, result.Exact)
	require.Equal(t, []string{strings.TrimPrefix(paths[2], s.dir+"/")}, result.Corrupt)

	_, err = s.exportWithHeaderOnly(at, paths[2], failForGood)
	require.ErrorIs(t, err, objects.ErrUnavailable, "the time could not be verified")

	notes, err = s.exportWithHeaderOnly(at, paths[2], func(path string) error {
		return cmp.Or(os.Remove(path), objects.ErrNotFound) // as an owner deletes garbage
	})
	require.NoError(t, err)
	require.Equal(t, "0,1,", notes)
}

// The time of an epoch's first upload says until when its origin is exact, and when that expires.
func TestCorruptTimeStaysOutOfTheArchive(t *testing.T) {
	for name, bit := range map[string]byte{"later": 2, "earlier": 4} {
		t.Run(name, func(t *testing.T) {
			chronicleTest(t, func(c *chronicle) {
				clock := &skewedClock{Clock: c.clock}
				c.clock = clock
				r := c.replica(func(c *Config) { c.Clock, c.HistoryBytes = clock, 0 })
				c.write(r.start(acme), 2).stop()
				clock.skew.Store(int64(2 * time.Hour))
				c.write(r.start(acme), 3).stop()
				c.write(r.start(acme), 1).stop()
				paths, _ := c.files(pages + "1.2.3-")
				require.Len(c.t, paths, 1)
				content, err := os.ReadFile(paths[0])
				require.NoError(c.t, err)
				content[35] ^= bit
				require.NoError(c.t, os.WriteFile(paths[0], content, 0o600))

				require.NoError(c.t, r.cleanUp(c.t.Context()))
				require.Equal(c.t, c.moments[1].version, c.check(1).Version)
				require.False(c.t, c.check(3).Exact)
				require.EqualValues(c.t, 1, r.dropped(droppedForDamage))
			})
		})
	}
}

func TestCorruptLocalUploadIsLoggedFromTheStore(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		o := c.write(c.grown(c.replica()), 70)
		path := o.copy.FilePath(catalog.File{Base: c.moments[5].version, Version: c.moments[6].version})
		content, err := os.ReadFile(path)
		require.NoError(c.t, err)
		content[len(content)/2] ^= 1
		require.NoError(c.t, os.WriteFile(path, content, 0o600))
		c.write(o, 100)
		require.NotEmpty(c.t, c.archived("log-"))
		require.True(c.t, c.check(10).Exact)
	})
}

// fakeVolume has that many percent free.
type fakeVolume struct{ free atomic.Uint64 }

func (v *fakeVolume) Space(context.Context) (diskspace.Space, error) {
	return diskspace.Space{Free: v.free.Load(), Total: 100}, nil
}

func TestNearlyFullDirectoryGetsNoLogs(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		volume := &fakeVolume{}
		r := c.replica(func(config *Config) {
			require.NotNil(c.t, config.Store.volume)
			config.Store.volume = volume
		})
		o := c.grown(r)
		logsAfterWrites := func(free uint64) int {
			volume.free.Store(free)
			c.write(o, 300)
			return len(c.archived("log-"))
		}
		logs := logsAfterWrites(10)
		require.Positive(c.t, logs)
		require.Zero(c.t, r.dropped(droppedForSpace))
		require.Equal(c.t, logs, logsAfterWrites(9))
		require.Positive(c.t, r.dropped(droppedForSpace))
		require.True(c.t, c.check(50).Exact)
		require.Zero(c.t, logsAfterWrites(4))
		require.NotEmpty(c.t, c.inexact(100))
		require.Positive(c.t, logsAfterWrites(50))
	})
}

// brokenArchive rejects some requests for the archive. Half of those take effect.
type brokenArchive struct {
	objects.Store
	fails func() bool
	calls atomic.Int64
}

func (s *brokenArchive) install(c *Config) { s.Store, c.Store.objects.Store = c.Store.objects.Store, s }

func (s *brokenArchive) call(name string, request func() error) error {
	if !strings.HasPrefix(name, historyDir) || !s.fails() {
		return request()
	}
	if s.calls.Add(1)%2 == 0 {
		_ = request()
	}
	return objects.ErrUnavailable
}

func (s *brokenArchive) Put(ctx context.Context, name string, content *io.SectionReader) error {
	return s.call(name, func() error { return s.Store.Put(ctx, name, content) })
}

func (s *brokenArchive) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	return s.call(dir, func() error { return s.Store.List(ctx, dir, visit) })
}

func (s *brokenArchive) Delete(ctx context.Context, names []string) error {
	return s.call(strings.Join(names, ""), func() error { return s.Store.Delete(ctx, names) })
}

// As when the bucket's policy permits only some prefixes.
func TestTenantWithoutAnArchiveStaysSmallAndKeepsItsOrigins(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		var broken atomic.Bool
		broken.Store(true)
		r := c.replica((&brokenArchive{fails: broken.Load}).install)
		c.write(c.grown(r), 45).stop()
		origin := len(c.moments) - 1
		o := r.start(acme)
		for r.dropped(droppedForError) == 0 {
			require.Less(c.t, len(c.moments), 1000)
			c.write(o, 1)
		}
		c.await("the garbage is deleted", func() bool {
			paths, _ := c.files(pages)
			return len(paths) < 400
		})
		require.Equal(c.t, c.moments[origin].version, c.check(origin).Version)

		broken.Store(false)
		o.stop()
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.Equal(c.t, c.moments[origin].version, c.check(origin).Version)
		require.NotEmpty(c.t, c.inexact(100))
	})
}

func TestFailingArchiveDelaysNoMerge(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		o := c.grown(c.replica((&brokenArchive{fails: func() bool { return true }}).install))
		for range 300 {
			o.write("x")
			time.Sleep(time.Millisecond)
		}
		require.Less(c.t, len(o.chainFiles()), 48)
	})
}

// Until the archive is listed, the files of its bases look like overdue garbage.
func TestFailedListingOfTheArchiveCostsNoBase(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		var failures atomic.Int64
		archive := &brokenArchive{fails: func() bool { return failures.Add(-1) >= 0 }}
		r := c.replica(archive.install, func(c *Config) { c.HistoryBytes = 1 << 20 })
		o := c.grown(r)
		c.write(o, 70)
		o.exec("DROP TABLE large; CREATE TABLE large AS SELECT randomblob(1 << 20)")
		c.write(o, 5)
		o.exec("DROP TABLE large; VACUUM")
		c.write(o, 5).stop()
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.Empty(c.t, c.inexact(9))

		time.Sleep(10 * time.Minute)
		failures.Store(1)
		c.write(r.start(acme), 1)
		time.Sleep(time.Minute)
		require.Less(c.t, failures.Load(), int64(1))
		require.Empty(c.t, c.inexact(9))
	})
}

// Each run rewrites the database, and there are no logs.
func TestFixedKeyKeepsItsLongRunThroughOwnersAndTheCleanup(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		r := c.replica(func(c *Config) { c.HasFixedKey, c.HistoryBytes = true, 0 })
		c.write(c.grown(r), 3).stop()
		for range 30 {
			o := r.start(acme)
			o.exec("DROP TABLE large")
			o.grow(1 << 20).stop()
		}
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.Positive(c.t, r.dropped(droppedForLimit))
		require.Empty(c.t, c.archived("log-"))
		require.True(c.t, c.check(3).Exact)
	})
}

func TestNoRetentionStoresNoHistory(t *testing.T) {
	skipIfShort(t)
	chronicleTest(t, func(c *chronicle) {
		require.NoError(c.t, c.withLogs().Close())
		before := c.archived("")
		r := c.replica(withoutHistory)
		c.write(r.start(acme), 300).stop()
		require.Equal(c.t, before, c.archived(""))
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.Empty(c.t, c.archived(""))
	})
}

func TestCleanupWithoutRetentionNeedsNoArchive(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		c.write(c.grown(c.replica()), 40).stop()
		r := c.replica((&brokenArchive{fails: func() bool { return true }}).install, withoutHistory)
		require.Error(c.t, r.cleanUp(c.t.Context()))
		paths, _ := c.files(pages)
		require.Less(c.t, len(paths), 20)
	})
}

func TestErasureDeletesTheHistory(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		r := c.withLogs()
		dir, saved := filepath.Join(c.dir, historyDir), c.t.TempDir()
		require.NoError(c.t, os.CopyFS(saved, os.DirFS(dir)))
		arriveLate := func() { require.NoError(c.t, os.CopyFS(dir, os.DirFS(saved))) }
		awaitErased := func() {
			c.await("the tenant has no object", func() bool {
				entries, _ := os.ReadDir(c.dir)
				return len(entries) == 1 // the manifest
			})
		}
		c.forget(acme)
		awaitErased()

		arriveLate()
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		awaitErased()

		// A release without archives leaves the same.
		require.NoError(c.t, r.Close())
		arriveLate()
		r = c.replica()
		awaitErased()

		// Without a floor, it lasts no longer than any history.
		require.NoError(c.t, r.Close())
		c.cluster = leasetest.NewMemory(c.clock)
		require.NoError(c.t, os.RemoveAll(c.dir))
		clock := &skewedClock{Clock: c.clock}
		r = c.replica(func(c *Config) { c.Clock = clock })
		arriveLate()
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		require.NotEmpty(c.t, c.archived("log-"))
		clock.skew.Store(int64(2 * time.Hour))
		require.NoError(c.t, r.cleanUp(c.t.Context()))
		awaitErased()
	})
}

func TestErasureDeletesTheDatabaseEvenIfItCannotListTheHistory(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		c.populate(acme)
		var broken atomic.Bool
		c.replica((&brokenArchive{fails: broken.Load}).install)
		synctest.Wait()
		broken.Store(true)
		c.forget(acme)
		c.await("the files are erased", func() bool {
			paths, _ := c.files(pages)
			return len(paths) == 0
		})
		synctest.Wait()
		require.NotEmpty(c.t, c.archived(""))
		broken.Store(false)
		c.awaitNoObjects()
	})
}

// skewedClock has a wall clock that can be set.
type skewedClock struct {
	lease.Clock
	skew atomic.Int64
}

func (c *skewedClock) Wall() time.Time { return c.Clock.Wall().Add(time.Duration(c.skew.Load())) }

// The former owner's uploads are ancestors of its own head, but not of the tenant's.
func TestFormerOwnerArchivesNoStray(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		former := c.write(c.grown(c.replica()), 5)
		next := c.replica().start(acme)
		for i := 0; i < 2*minGarbageFiles && former.Context().Err() == nil; i++ { // until a renewal fails
			former.commit("x")
			_ = former.Barrier().Wait(c.t.Context())
		}
		time.Sleep(2 * deletionInterval)
		c.write(next, 1)
		require.Empty(c.t, c.archived(""))
		require.Empty(c.t, c.inexact(1))
	})
}

func TestUploadsShowABadDelete(t *testing.T) {
	testsize.Full(t, "makes hundreds of uploads")
	chronicleTest(t, func(c *chronicle) {
		r := c.replica()
		o := c.write(c.grown(r), 100)
		o.exec("DELETE FROM large")
		c.write(o, 400)
		bad := c.moments[101]
		for _, span := range [][2]int{{0, 500}, {95, 105}, {480, 500}, {101, 101}} {
			req := UploadsRequest{Key: acme, Since: c.moments[span[0]].at.Add(-30 * time.Millisecond), Until: c.moments[span[1]].at}
			var got []StoredUpload
			corrupt, err := r.config.Store.Uploads(c.t.Context(), req, func(u StoredUpload) error { got = append(got, u); return nil })
			require.NoError(c.t, err)
			require.Empty(c.t, corrupt)
			require.Len(c.t, got, span[1]-span[0]+1)
			for i, u := range got {
				require.Equal(c.t, c.moments[span[0]+i].version, u.Version)
				require.Positive(c.t, u.Bytes)
				require.Positive(c.t, u.UsedBytes)
				require.Equal(c.t, u.Version == bad.version, u.Change != nil && *u.Change < -1<<19, "%+v", u)
			}
		}
		for _, m := range c.moments[99:102] {
			notes, _, err := c.exportAs(ExportRequest{Version: m.version})
			require.NoError(c.t, err)
			require.Equal(c.t, m.notes, notes)
		}
		_, _, err := c.exportAs(ExportRequest{Version: catalog.Version{Epoch: bad.version.Epoch, TXID: 9999}})
		require.ErrorContains(c.t, err, "has no version 1.1.9999")
	})
}

// Names are part of the store's format, so later versions must keep them.
func TestArchiveNamesAreStable(t *testing.T) {
	tenant := newService(t).store(Location{t.TempDir(), "notes"}).tenant("notes/acme")
	const dir = "history/t-acme-822b33ad87c148a0/"
	v, _ := catalog.ParseVersion("2.12.32")
	w, _ := catalog.ParseVersion("2.13.40")
	began, ended := time.UnixMilli(1799400000000), time.UnixMilli(1799400000123)
	for name, want := range map[string]catalog.Entry{
		"pages-2.13.40-from-2.12.32.ltx":                              {Kind: catalog.Summary, From: v, Version: w},
		"log-2.13.40-1799400000000-1799400000123-from-2.12.32.tar.gz": {Kind: catalog.Log, From: v, Version: w, Began: began, Ended: ended},
		"base-2.12.32-1799400000000-1799400000123":                    {Kind: catalog.Base, Version: v, Began: began, Ended: ended},
		"origin-2.12.32-1799400000000-1799400000123-ran-7-gap": {
			Kind: catalog.Origin, Version: v, Began: began, Ended: ended, Run: 7 * time.Millisecond, Gap: true,
		},
	} {
		got, ok := tenant.parseEntry(dir + name)
		require.True(t, ok, name)
		require.Equal(t, want, got)
		for _, other := range []string{name + "x", name + "-1", "x" + name, strings.Replace(name, "2.1", "2.01", 1)} {
			_, ok := tenant.parseEntry(dir + other)
			require.False(t, ok, other)
		}
	}
}

// The owner's memory, and its work for each upload, follow the number of its entries.
func TestOwnerKeepsFewEntriesOfManyLogsAndDeletesThemAll(t *testing.T) {
	chronicleTest(t, func(c *chronicle) {
		r := c.replica()
		o := c.grown(r)
		collector := r.newCollector(o.lease, "")
		collect := func() {
			l, err := o.tenant.list(c.t.Context(), catalog.Epoch{})
			require.NoError(c.t, err)
			_, err = collector.collect(c.t.Context(), l)
			require.NoError(c.t, err)
		}
		for round := range 4 {
			c.write(o, 33+round)
			synctest.Wait()
			collect()
		}
		require.GreaterOrEqual(c.t, len(c.archived("log-")), 3)
		require.Len(c.t, collector.archive.entries, 2, "a base, and one for the rest")
		require.Empty(c.t, c.inexact(29))

		o.stop()
		time.Sleep(2 * r.config.Retention)
		collector = r.newCollector(r.acquire(acme), "")
		collect()
		require.Empty(c.t, slices.Concat(c.archived("log-"), c.archived(pages)))
	})
}

// Every later version must read this store. Never regenerate it.
func TestArchiveOfFormat2IsReadable(t *testing.T) {
	s := newService(t)
	require.NoError(t, os.CopyFS(s.dir, os.DirFS("testdata/format2-history")))
	var found []string
	_, err := s.store(Location{s.dir, "notes"}).Uploads(t.Context(), UploadsRequest{Key: acme}, func(u StoredUpload) error {
		notes, result, err := s.exportAs(ExportRequest{At: u.Time})
		found = append(found, fmt.Sprint(result.Version, " ", notes, " ", result.Exact))
		return err
	})
	require.NoError(t, err)
	require.Equal(t, []string{
		"1.1.1 0, true", "1.1.2 0,1, true", "1.1.3 0,1,2, true", "1.2.4 0,1,2,3, true", "1.2.5 0,1,2,3,4, true",
		"1.3.6 0,1,2,3,4,5, true", "1.3.7 0,1,2,3,4,5,6, true",
	}, found)
}
