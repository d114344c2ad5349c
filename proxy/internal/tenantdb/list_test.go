//go:build unix

package tenantdb

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// generatedStore lists many tenants with two files each. Any other request panics.
type generatedStore struct {
	objects.Store
	tenants int
}

func (s generatedStore) List(_ context.Context, _ string, visit func(objects.Object)) error {
	for i := range s.tenants {
		dir := (&Store{service: "notes"}).tenant(fmt.Sprint("notes/", i)).dir
		visit(objects.Object{Name: dir + "/pages-1.1.1-from-0.0.0.ltx", Size: 4, Time: time.Unix(1e9, 0)})
		visit(objects.Object{Name: dir + "/pages-1.1.2-from-1.1.1.ltx", Size: 3, Time: time.Unix(2e9, 0)})
	}
	return nil
}

// It is not parallel, because it measures the heap.
func TestListStreams(t *testing.T) {
	const tenants = 100_000
	heap := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	listed := 0
	err := NewStore(generatedStore{tenants: tenants}, "notes").List(t.Context(), Floors{}, func(s Summary) error {
		if listed++; listed == tenants {
			require.Equal(t, Summary{Key: "notes/99999", Bytes: 7, LastWrite: time.Unix(2e9, 0).UTC()}, s)
			require.Less(t, heap()-before, int64(1<<20))
		}
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, tenants, listed)
}

// Every later version must read this store. Never regenerate it: add another for a new format.
func TestStoreOfFormat2IsReadable(t *testing.T) {
	s := newService(t)
	require.NoError(t, os.CopyFS(s.dir, os.DirFS("testdata/format2")))
	versions, err := s.store(Location{s.dir, "notes"}).Versions(t.Context(), Floors{}, acme)
	require.NoError(t, err)
	found := map[string]string{}
	for _, v := range versions {
		notes, _, err := s.exportAs(ExportRequest{Version: v.Version})
		require.NoError(t, err)
		found[fmt.Sprint(v.Version, " stray=", v.Stray)] = notes
	}
	require.Equal(t, map[string]string{
		"1.1.1 stray=false": "", "1.1.2 stray=false": "a", "1.1.3 stray=true": "alate",
		"1.2.3 stray=false": "ab", "2.1.4 stray=false": "abc",
	}, found)
}
