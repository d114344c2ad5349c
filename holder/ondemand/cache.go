package ondemand

import "time"

// maxCached limits the entries of a cache. Keys and addresses have bounded lengths.
const maxCached = 1 << 16

// outcome is the result of asking the store who owns a key: the address, name and epoch of a peer, or an error.
type outcome struct {
	address string
	owner   string
	epoch   uint64
	err     error
	expires time.Duration // 0 if it must not be cached
}

// cache remembers the outcomes of lookups, so that most requests for a peer's key need no call to the store. Times
// are readings of the replica's monotonic clock. It is not safe for concurrent use.
//
// An owner is cached until its lease could expire. But a peer that shuts down releases its keys before that, and
// must stop getting requests. So an entry is used only if some lookup, of any key, has found the same address
// within MaxAddressAge (1 s). For a peer with 1,000 keys, that costs one lookup per second instead of 1,000.
type cache struct {
	outcomes  map[string]outcome       // by key
	confirmed map[string]time.Duration // when a lookup last found each address
}

func newCache() cache {
	return cache{outcomes: map[string]outcome{}, confirmed: map[string]time.Duration{}}
}

// get returns the outcome of the latest lookup of key, and whether it can still be used.
func (c cache) get(key string, now time.Duration) (outcome, bool) {
	o := c.outcomes[key]
	if now >= o.expires {
		return o, false
	}
	if o.err != nil { // an error has no address to confirm
		return o, true
	}
	return o, now < c.confirmed[o.address]+MaxAddressAge
}

func (c cache) forget(key string) { delete(c.outcomes, key) }

// put records the outcome of a lookup that started at began.
func (c cache) put(key string, o outcome, began time.Duration) {
	c.putOutcome(key, o)
	if o.address != "" {
		putBounded(c.confirmed, o.address, max(began, c.confirmed[o.address]))
	}
}

// putOutcome replaces the entry of key, without confirming an address.
func (c cache) putOutcome(key string, o outcome) {
	delete(c.outcomes, key)
	if o.expires > 0 {
		putBounded(c.outcomes, key, o)
	}
}

// invalidate forgets the owner of key at epoch. If the cache already has another epoch, that entry stays.
func (c cache) invalidate(key string, epoch uint64) {
	if c.outcomes[key].epoch == epoch {
		delete(c.outcomes, key)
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
