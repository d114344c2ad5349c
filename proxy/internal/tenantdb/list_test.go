//go:build unix

package tenantdb

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// generatedStore lists many tenants with two files each, and has their headers. Sizes and times follow from a tenant's
// number. Any other request panics.
type generatedStore struct {
	objects.Store
	tenants int
}

func (s generatedStore) List(_ context.Context, dir string, visit func(objects.Object)) error {
	if dir != tenantsDir {
		return nil
	}
	for i := range s.tenants {
		dir := (&Store{service: "notes"}).tenant(fmt.Sprint("notes/", i)).dir
		visit(objects.Object{Name: dir + "/pages-1.1.1-from-0.0.0.ltx", Size: 4})
		visit(objects.Object{Name: dir + "/pages-1.1.2-from-1.1.1.ltx", Size: int64(3 + i%11)})
	}
	return nil
}

func (generatedStore) Get(_ context.Context, name string, _ objects.Range) ([]byte, error) {
	header := ltx.Header{Version: ltx.Version, Timestamp: 1e12}
	if strings.Contains(name, "pages-1.1.2") {
		number, _ := strconv.ParseInt(strings.Split(name, "-")[1], 10, 64)
		header.Timestamp = 2e12 + number*7919%1000
	}
	return header.MarshalBinary()
}

// It is not parallel, because it measures the heap.
func TestListStreams(t *testing.T) {
	const tenants = 30_000
	heap := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	listed := 0
	_, err := NewStore(generatedStore{tenants: tenants}, "notes").List(t.Context(), Floors{}, func(s Summary) error {
		i := int64(listed)
		want := Summary{Key: fmt.Sprint("notes/", i), Bytes: 7 + i%11, LastWrite: time.UnixMilli(2e12 + i*7919%1000).UTC()}
		require.Equal(t, want, s)
		listed++
		if listed == tenants {
			require.Less(t, heap()-before, int64(1<<20))
		}
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, tenants, listed)
}

// The tenants differ in the lengths of their keys, their sizes and their notes, whose names sort unlike their times.
func TestListDescribesEachTenantOrFailsAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		s.populate(neighborKey)
		r := s.replica()
		r.start(acme).grow(50_000).stop()
		r.start("notes/z").write("z").stop()
		for _, at := range []int64{10_000, 9_000, 11_000} {
			require.NoError(t, r.config.Store.tenant(acme).putNote(t.Context(), s.acquire(acme), time.UnixMilli(at)))
		}

		var listed []Summary
		f.start(nil)
		_, err := f.wrap(s.store(Location{s.dir, "notes"})).List(t.Context(), Floors{}, func(s Summary) error {
			listed = append(listed, s)
			return nil
		})
		if !f.isHealthy() {
			require.ErrorIs(t, err, errInjected)
			return
		}
		require.NoError(t, err)
		require.Len(t, listed, 3)
		for _, summary := range listed {
			var bytes int64
			for _, name := range s.objectsOf(summary.Key) {
				if info, err := os.Stat(filepath.Join(s.dir, name)); err == nil && !strings.HasPrefix(name, indexDir) {
					bytes += info.Size()
				}
			}
			require.Equal(t, bytes, summary.Bytes, summary.Key)
			require.Equal(t, summary.Key == neighborKey, summary.AlarmsUnknown, summary.Key)
			require.Equal(t, map[string]time.Time{acme: time.UnixMilli(9_000).UTC()}[summary.Key], summary.NextAlarm)
		}
	})
}

func TestListRevealsMissingObjects(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		absent, incomplete := r.start("notes/absent").write("a"), r.start(acme).write("a", "b")
		absent.stop()
		incomplete.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(r.dir, absent.tenant.dir)))
		require.NoError(t, os.Remove(filepath.Join(r.dir, incomplete.tenant.fileName(incomplete.chainFiles()[1]))))

		unindexed := r.start("notes/new").write("a") // must not make up for the absent one
		require.NoError(t, os.Remove(filepath.Join(r.dir, unindexed.tenant.indexName())))

		entries, err := r.config.Store.List(t.Context(), Floors{}, func(Summary) error { return nil })
		require.NoError(t, err)
		require.Equal(t, []string{absent.tenant.indexName()}, entries)

		require.NoError(t, os.Mkdir(filepath.Join(r.dir, absent.tenant.dir), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(r.dir, absent.tenant.dir, "copy.partial"), nil, 0o600))
		entries, err = r.config.Store.List(t.Context(), Floors{}, func(Summary) error { return nil })
		require.NoError(t, err)
		require.Len(t, entries, 1, "a foreign file is not a database")

		history, err := r.config.Store.History(t.Context(), Floors{}, acme)
		require.ErrorIs(t, err, ErrCorrupt)
		require.Len(t, history.Versions, 1)
	})
}

// Every later version must read this store. Never regenerate it: add another for a new format.
func TestStoreOfFormat2IsReadable(t *testing.T) {
	s := newService(t)
	require.NoError(t, os.CopyFS(s.dir, os.DirFS("testdata/format2")))
	history, err := s.store(Location{s.dir, "notes"}).History(t.Context(), Floors{}, acme)
	require.NoError(t, err)
	found := map[string]string{}
	for _, v := range history.Versions {
		notes, _, err := s.exportAs(ExportRequest{Version: v.Version})
		require.NoError(t, err)
		found[fmt.Sprint(v.Version, " stray=", v.Stray)] = notes
	}
	require.Equal(t, map[string]string{
		"1.1.1 stray=false": "", "1.1.2 stray=false": "a", "1.1.3 stray=true": "alate",
		"1.2.3 stray=false": "ab", "2.1.4 stray=false": "abc",
	}, found)
}
