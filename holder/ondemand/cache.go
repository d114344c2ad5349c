package ondemand

import "time"

// maxCached limits the entries of a cache. Keys and addresses have bounded lengths.
const maxCached = 1 << 16

// outcome is the result of a lookup that did not acquire the key: an address or an error.
type outcome struct {
	address string
	owner   string
	epoch   uint64
	err     error
	expires time.Duration // 0 if it must not be cached
}

// cache remembers the outcomes of lookups. It is not safe for concurrent use.
//
// An owner is remembered until its lease could expire, but only while some lookup, of any key, has
// confirmed its address within MaxAddressAge. A replica that has drained is thus forgotten quickly,
// for the price of one lookup per replica instead of one per key.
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
	return o, o.err != nil || now < c.confirmed[o.address]+MaxAddressAge
}

func (c cache) forget(key string) { delete(c.outcomes, key) }

// put records the outcome of a lookup that started at began.
func (c cache) put(key string, o outcome, began time.Duration) {
	delete(c.outcomes, key)
	if o.expires > 0 {
		putBounded(c.outcomes, key, o)
	}
	if o.address != "" {
		putBounded(c.confirmed, o.address, max(began, c.confirmed[o.address]))
	}
}

// invalidate forgets the owner of key, unless a later one is known.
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
