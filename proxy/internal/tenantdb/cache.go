package tenantdb

import (
	"context"
	"math"
	"os"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// The cache has stored files of tenants that have stopped here, or are about to move here. It cannot be stale: a listing
// still decides which files to restore, a stored file never changes, and decoding verifies its checksum.

const (
	maxCacheBytes = 2 << 30
	// minCachedBytes is the size of a chain whose download takes longer than the marker that is stored meanwhile.
	minCachedBytes = 256 << 10
	// maxPrefetches is low so that each finishes soon, and its tenant can move.
	maxPrefetches = 2
	// restoreGrowth estimates the disk space for a restore, from the size of its chain.
	restoreGrowth = 4
	cacheGroup    = "cache"
)

// cached is the part of the cache for one tenant. The zero value has nothing.
type cached struct {
	dir   local.Dir
	chain []catalog.File
	// restored is the version of the database in dir, which no application has opened, or zero.
	restored catalog.Version
	bytes    int64
}

func (c cached) remove() {
	if c.dir != "" {
		_ = c.dir.Remove() // or it stays until the workspace is deleted
	}
}

// moveTo moves the files to dir, and returns the version of the database that dir then has.
func (c cached) moveTo(dir local.Dir) (restored catalog.Version) {
	defer c.remove()
	moveFiles(c.chain, c.dir, dir)
	if !c.restored.IsZero() && os.Rename(c.dir.Path(), dir.Path()) == nil {
		return c.restored
	}
	return catalog.Version{}
}

// moveFiles ignores errors, because a restore downloads what is missing.
func moveFiles(files []catalog.File, from, to local.Dir) {
	for _, f := range files {
		_ = os.Rename(from.FilePath(f), to.FilePath(f))
	}
}

// cache is safe for concurrent use. It does no I/O under its mutex.
type cache struct {
	prefetching chan struct{} // a semaphore

	mu         sync.Mutex
	entries    *simplelru.LRU[string, cached]
	bytes      int64
	prefetches map[string]chan struct{} // by key; each is closed at its end
}

func newCache() *cache {
	entries, _ := simplelru.NewLRU[string, cached](math.MaxInt, nil) // the limits on bytes also limit the count
	return &cache{prefetching: make(chan struct{}, maxPrefetches), entries: entries, prefetches: map[string]chan struct{}{}}
}

// take removes the entry of a key. Its directory then belongs to the caller.
func (c *cache) take(key string) cached {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.takeLocked(key)
}

func (c *cache) takeLocked(key string) cached {
	entry, _ := c.entries.Peek(key)
	c.entries.Remove(key)
	c.bytes -= entry.bytes
	return entry
}

func (c *cache) put(key string, entry cached) (replaced cached) {
	c.mu.Lock()
	defer c.mu.Unlock()
	replaced = c.takeLocked(key)
	c.entries.Add(key, entry)
	c.bytes += entry.bytes
	return replaced
}

// takeExcess removes the oldest entries, until the rest takes at most half of the space that would be free without it.
// The newest entry may exceed maxCacheBytes, because a prefetch is about to be used.
func (c *cache) takeExcess(freeBytes int64) (excess []cached) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.entries.Len() > 0 {
		withinLimit := c.bytes <= maxCacheBytes || c.entries.Len() == 1
		if withinLimit && c.bytes <= freeBytes {
			break
		}
		oldest, _, _ := c.entries.GetOldest()
		entry := c.takeLocked(oldest)
		freeBytes += entry.bytes
		excess = append(excess, entry)
	}
	return excess
}

// trimCache makes the cache yield to the disk's other users, and to that many more bytes. It reports whether it has
// deleted anything.
func (m *Manager) trimCache(neededBytes int64) bool {
	free, _ := m.config.Disk.Space(m.config.TempDir)
	excess := m.cache.takeExcess(free - neededBytes)
	for _, entry := range excess {
		entry.remove()
	}
	return len(excess) > 0
}

func (m *Manager) emptyCache() (hadEntries bool) { return m.trimCache(math.MaxInt64 / 2) }

// addToCache takes over the directory of entry.
func (m *Manager) addToCache(key string, entry cached) {
	entry.bytes = entry.dir.Bytes()
	m.cache.put(key, entry).remove()
	if !entry.chain[0].Version.Epoch.After(m.floor(key)) { // it was forgotten while it was not in the cache
		m.cache.take(key).remove()
	}
	m.trimCache(0)
}

// keepFiles moves the files of a chain to the cache. It cannot keep the database, which the application may have open.
func (m *Manager) keepFiles(key string, from local.Dir, chain []catalog.File) {
	if catalog.Bytes(chain) <= minCachedBytes {
		return
	}
	if dir, err := m.workspace.NewDir(cacheGroup); err == nil {
		moveFiles(chain, from, dir)
		m.addToCache(key, cached{dir: dir, chain: chain})
	}
}

// Prefetch restores a tenant that another replica still owns into the cache, so that [Manager.Open] has only the latest
// changes left to download. It only reads the store. It returns when ctx ends, but a download that has begun continues.
func (m *Manager) Prefetch(ctx context.Context, key string) {
	t := m.config.Store.tenant(key)
	wanted := m.untilNextAbandon()
	done := make(chan struct{})
	started := m.goUnlessClosed(func() {
		defer close(done)
		if err := m.prefetch(ctx, wanted, t); err != nil && ctx.Err() == nil {
			m.config.Log.Debug("cannot prefetch the database", "key", key, "error", err)
		}
	})
	if started {
		await(ctx, done)
	}
}

// prefetch waits for its turn until ctx ends, and downloads until wanted does.
func (m *Manager) prefetch(ctx, wanted context.Context, t tenant) error {
	l, err := t.listDir(m.withRetryLimit(ctx), m.floor(t.key))
	if err != nil {
		return err
	}
	chain, _ := l.Chain(l.Head())
	if catalog.Bytes(chain) <= minCachedBytes {
		return nil
	}
	select {
	case m.cache.prefetching <- struct{}{}:
		defer func() { <-m.cache.prefetching }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	end, isOnlyOne := m.cache.beginPrefetch(t.key)
	if !isOnlyOne {
		return nil
	}
	defer end()

	needed := restoreGrowth * catalog.Bytes(chain)
	m.trimCache(needed)
	if free, _ := m.config.Disk.Space(m.config.TempDir); free < needed {
		return noRoomError(free)
	}
	return m.restoreToCache(m.withRetryLimit(wanted), t)
}

func (m *Manager) restoreToCache(ctx context.Context, t tenant) error {
	dir, err := m.workspace.NewDir(cacheGroup)
	if err != nil {
		return err
	}
	entry := cached{dir: dir}
	r := restorer{tenant: t, dir: dir, present: m.cache.take(t.key).moveTo(dir)}
	err = withRelisting(func() error {
		l, err := t.listDir(ctx, m.floor(t.key))
		if err != nil {
			return err
		}
		entry.chain, err = r.restore(ctx, l.Catalog, l.Head())
		return err
	})
	if err != nil || len(entry.chain) == 0 {
		entry.remove()
		return err
	}
	entry.restored = entry.chain[len(entry.chain)-1].Version
	m.addToCache(t.key, entry)
	m.config.Log.Debug("prefetched the database", "key", t.key, "bytes", catalog.Bytes(entry.chain))
	return nil
}

func (c *cache) beginPrefetch(key string) (end func(), isOnlyOne bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.prefetches[key] != nil {
		return nil, false
	}
	done := make(chan struct{})
	c.prefetches[key] = done
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.prefetches, key)
		close(done)
	}, true
}

// awaitPrefetch waits for a download of the key that is in progress.
func (c *cache) awaitPrefetch(ctx context.Context, key string) {
	c.mu.Lock()
	done := c.prefetches[key]
	c.mu.Unlock()
	if done != nil {
		await(ctx, done)
	}
}
