package ondemand

import "time"

// maxCached limits the entries of a cache. Keys and addresses have bounded lengths.
const maxCached = 1 << 16

// cacheEntry is the result of asking the cluster who owns a key: the address, name and epoch of a peer, or an error.
type cacheEntry struct {
	address string
	owner   string
	epoch   uint64
	err     error
	expires time.Duration // 0 if it must not be cached
}

// cache remembers the results of lookups, so that most requests for a peer's key need no call to the cluster. Times
// are readings of the replica's monotonic clock. It is not safe for concurrent use.
//
// An owner is cached until its lease could expire. But a peer that shuts down releases its keys before that, and
// must stop getting requests. So an entry is used only if some lookup, of any key, has found the same address
// within MaxAddressAge (1 s). For a peer with 1,000 keys, that costs one lookup per second instead of 1,000.
type cache struct {
	entries   map[string]cacheEntry    // by key
	confirmed map[string]time.Duration // when a lookup last found each address
}

func newCache() cache {
	return cache{entries: map[string]cacheEntry{}, confirmed: map[string]time.Duration{}}
}

// get returns the result of the latest lookup of key, and whether it can still be used.
func (c cache) get(key string, now time.Duration) (cacheEntry, bool) {
	entry := c.entries[key]
	if now >= entry.expires {
		return entry, false
	}
	if entry.err != nil { // an error has no address to confirm
		return entry, true
	}
	return entry, now < c.confirmed[entry.address]+MaxAddressAge
}

func (c cache) forget(key string) { delete(c.entries, key) }

// put records the result of a lookup that started at began.
func (c cache) put(key string, entry cacheEntry, began time.Duration) {
	c.putEntry(key, entry)
	if entry.address != "" {
		putBounded(c.confirmed, entry.address, max(began, c.confirmed[entry.address]))
	}
}

// putEntry replaces the entry of key, without confirming an address.
func (c cache) putEntry(key string, entry cacheEntry) {
	delete(c.entries, key)
	if entry.expires > 0 {
		putBounded(c.entries, key, entry)
	}
}

// invalidate forgets the owner of key at epoch. If the cache already has another epoch, that entry stays.
func (c cache) invalidate(key string, epoch uint64) {
	if c.entries[key].epoch == epoch {
		delete(c.entries, key)
	}
}

// putBounded sets an entry, and drops a random one if m is full.
func putBounded[V any](m map[string]V, key string, value V) {
	if len(m) >= maxCached {
		for other := range m {
			delete(m, other)
			break
		}
	}
	m[key] = value
}
