//go:build unix

package tenantdb

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

const largeBytes = 2<<20 + 256<<10 // is downloaded in two parts, and no upload absorbs it

// localFiles returns the paths of the replica's LTX files.
func (r *replica) localFiles() (paths []string) {
	_ = filepath.WalkDir(r.config.TempDir, func(path string, _ fs.DirEntry, _ error) error {
		if strings.HasSuffix(path, ".ltx") {
			paths = append(paths, path)
		}
		return nil
	})
	return paths
}

func TestWakesCostOnlyTheirChanges(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).grow(largeBytes).stop()
		r := s.replica()
		for range 20 {
			o := r.start(acme).write("a")
			o.stop()
			require.Len(t, o.chainFiles(), 2)
		}
		require.Less(t, r.objects.up.Load(), int64(20*8<<10))
		require.InEpsilon(t, largeBytes, r.objects.down.Load(), 0.05)
		require.Len(t, s.replica().start(acme).notes(), 20)
	})
}

// The upload of the growth includes more than its state says, as if a commit had come just after it began.
func TestGrowthCausesNoSnapshot(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a")
		small, err := o.copy.State()
		require.NoError(t, err)
		o.grow(largeBytes)
		o.mu.Lock()
		defer o.mu.Unlock()
		o.storedState = small
		require.Nil(t, o.compactionLocked())
		require.Len(t, o.chain, 2)
	})
}

// Until the upload of a VACUUM, the chain has the large database, so a snapshot would save nothing.
func TestShrinkingCausesASnapshotOnlyOnceItIsStored(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).grow(largeBytes).write("a")
		release := r.objects.hold(t)
		o.exec("DROP TABLE large; VACUUM")
		o.mu.Lock()
		early := o.compactionLocked()
		o.mu.Unlock()
		require.Nil(t, early)

		release()
		r.await("the chain is a small snapshot", func() bool { return len(o.chainFiles()) == 1 && o.lastFile().Size < 10_000 })
		require.Less(t, r.objects.up.Load(), int64(largeBytes+100_000))
	})
}

// Whatever the owner does after the prefetch, the successor must have exactly its last version.
func TestPrefetchLeavesOnlyTheLatestChanges(t *testing.T) {
	for name, test := range map[string]struct {
		change   func(*replica, owner)
		maxBytes int64
	}{
		"nothing": {func(*replica, owner) {}, 0},
		"write":   {func(_ *replica, o owner) { o.write("b") }, 10_000},
		"merge":   {func(_ *replica, o owner) { o.write(strings.Split(strings.Repeat("b", 40), "")...) }, 100_000},
		"move":    {func(r *replica, _ owner) { r.start(acme).write("b") }, 10_000},
		// If DROP is uploaded by itself, that has 4 pages, of which the free list does not compress. Each statement
		// after it writes at most the 2 pages that remain, and so does the new snapshot.
		"shrink": {func(_ *replica, o owner) { o.exec("DROP TABLE large; VACUUM"); o.write("b") }, (4 + 3*2) * 4096},
		"import": {func(r *replica, _ owner) {
			other := r.start("notes/other").write("other")
			snapshot, err := NewSnapshot(r.t.Context(), other.Path())
			require.NoError(r.t, err)
			defer snapshot.Close()
			require.NoError(r.t, r.config.Store.Import(r.t.Context(), r.acquire(acme), snapshot))
			r.start(acme).write("b", "c", "d", "e")
		}, 10_000},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				// With a history, the successor would also download replaced files in the background, to log them.
				former, next := s.replica(), s.replica(withoutHistory)
				o := former.start(acme).grow(largeBytes).write("a", "a")
				stored := s.tenantObjects()
				next.Prefetch(t.Context(), acme)
				after := s.tenantObjects()
				require.Equal(t, stored, after)
				require.Greater(t, next.objects.down.Swap(0), int64(largeBytes))

				test.change(former, o)
				want, _, err := s.exportAs(ExportRequest{})
				require.NoError(t, err)
				require.Equal(t, want, next.start(acme).notes())
				require.LessOrEqual(t, next.objects.down.Load(), test.maxBytes)
			})
		})
	}
}

func TestPrefetchContinuesForTheStartThatFollows(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).grow(largeBytes).write("a").stop()
		preparing, giveUp := context.WithCancel(t.Context())
		store := &interruptedStore{beforeGet: giveUp}
		r := s.replica(store.install)
		r.Prefetch(preparing, acme)
		require.Equal(t, "a", r.start(acme).notes())
		require.InEpsilon(t, largeBytes, r.objects.down.Load(), 0.05)
	})
}

func TestCacheThatIsDamagedIsDownloadedAgain(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.start(acme).grow(largeBytes).write("a").stop()
		for _, path := range r.localFiles() {
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			content[len(content)-1] ^= 1
			require.NoError(t, os.WriteFile(path, content, 0o600))
		}
		require.Equal(t, "a", r.start(acme).notes())
		require.NotContains(t, r.log.String(), "corrupt")
	})
}

func TestCacheForgetsErasedTenants(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		unavailable := func([]string) error { return objects.ErrUnavailable }
		formerStore := &interruptedStore{delete: unavailable}
		former := s.replica(formerStore.install)
		former.start(acme).grow(largeBytes).stop()
		require.NotEmpty(t, former.localFiles())

		// Another replica is still prefetching when it learns of the erasure.
		var next *replica
		store := &interruptedStore{delete: unavailable}
		var isForgotten atomic.Bool // a wait for a sync.Once would stop the clock
		store.beforeGet = func() {
			if !isForgotten.Swap(true) {
				s.forget(acme)
				s.await("the floor is known", func() bool { return next.floor(acme).Lease > 0 })
			}
		}
		next = s.replica(store.install)
		next.Prefetch(t.Context(), acme)
		s.await("no file is left", func() bool { return len(former.localFiles())+len(next.localFiles()) == 0 })
	})
}

// limitedDisk has that many free bytes, whatever is written to it.
type limitedDisk struct{ free atomic.Int64 }

func (d *limitedDisk) Space(string) (int64, int64) { return d.free.Load(), 1 << 40 }

func (d *limitedDisk) WriteFile(string, []byte) error {
	if d.free.Swap(max(1, d.free.Load())) == 0 {
		return syscall.ENOSPC
	}
	return nil
}

func TestCacheYieldsWhenTheDiskIsShort(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		disk := new(limitedDisk)
		disk.free.Store(1 << 30)
		r := newSerialService(t).replica(func(c *Config) { c.Disk = disk })
		r.start("notes/a").grow(1 << 20).stop()
		r.start("notes/b").grow(1 << 20).stop()
		r.start("notes/c").grow(1 << 19).stop() // smaller than the space that b frees, so only a failed write evicts it
		for _, step := range []struct{ free, files int }{{4 << 20, 3}, {2 << 20, 2}, {0, 0}} {
			disk.free.Store(int64(step.free))
			require.NoError(t, r.CheckDisk(t.Context()))
			r.await("the oldest entries are gone", func() bool { return len(r.localFiles()) <= 2*step.files })
			r.cache.mu.Lock()
			entries := r.cache.entries.Len()
			r.cache.mu.Unlock()
			require.Equal(t, step.files, entries)
		}
		r.Prefetch(t.Context(), "notes/a")
		require.Empty(t, r.localFiles())
	})
}

func TestCacheIsBounded(t *testing.T) {
	c := newCache()
	for _, key := range []string{"a", "b", "c"} {
		c.put(key, cached{bytes: maxCacheBytes / 2})
	}
	require.Len(t, c.takeExcess(1<<50), 1)
	require.Equal(t, []string{"b", "c"}, c.entries.Keys())

	// The oldest go first, whatever their size, and each frees its own.
	c = newCache()
	for i, bytes := range []int64{10, 500, 1, 70, 200} {
		c.put(fmt.Sprint(i), cached{bytes: bytes})
	}
	c.put("1", cached{bytes: 300})
	require.Empty(t, c.takeExcess(581))
	require.Equal(t, []cached{{bytes: 10}, {bytes: 1}, {bytes: 70}}, c.takeExcess(558))
	require.Equal(t, []string{"4", "1"}, c.entries.Keys())
}

// countingStore records the most bytes that were in transit. No download ends until the limit of the process is reached.
type countingStore struct {
	objects.Store
	full chan struct{}

	mu              sync.Mutex
	inTransit, most int64
}

func (s *countingStore) add(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inTransit += bytes
	const nearlyFull = maxDownloadBytes - 2<<20
	if s.most <= nearlyFull && s.inTransit > nearlyFull {
		close(s.full)
	}
	s.most = max(s.most, s.inTransit)
}

func (s *countingStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if strings.Contains(name, pages) {
		s.add(part.Length)
		defer s.add(-part.Length)
		wakeup.Await(ctx, s.full)
	}
	return s.Store.Get(ctx, name, part)
}

func TestDownloadsRunInParallelWithinOneLimit(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.start(acme).grow(12 << 20).stop()
		store := r.store(Location{r.dir, "notes"})
		counting := &countingStore{Store: store.objects.Store, full: make(chan struct{})}
		store.objects.Store = counting
		var exports sync.WaitGroup
		for range 4 {
			exports.Go(func() {
				_, err := store.Export(t.Context(), ExportRequest{Key: acme, Path: filepath.Join(t.TempDir(), "export")})
				require.NoError(t, err)
			})
		}
		exports.Wait()
		require.LessOrEqual(t, counting.most, int64(maxDownloadBytes))
	})
}
