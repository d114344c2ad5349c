package eventlog

import (
	"slices"
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// expiryIndex orders unexpired leases by expiry time. Leases renewed together expire together, so
// it sorts only distinct times, and a renewal compares no keys. It is not safe for concurrent use.
type expiryIndex struct {
	leases map[string]*expiry
	ends   btree.Map[lease.Instant, *cohort]
	// expected followed the lease that was set last. Holders renew in the same order each time, so
	// it usually saves a lookup and its cache misses. It is nil or in leases.
	expected *expiry
}

// cohort is a linked list of the leases that end at the same instant. It is never empty.
type cohort struct {
	at   lease.Instant
	last *expiry
}

type expiry struct {
	key            string // a copy: it keeps no log entry alive
	cohort         *cohort
	previous, next *expiry
}

func newExpiryIndex() *expiryIndex { return &expiryIndex{leases: map[string]*expiry{}} }

// set sets the end of the lease of key.
func (x *expiryIndex) set(key string, at lease.Instant) {
	e := x.expected
	if e == nil || e.key != key {
		e = x.leases[key]
	}
	if e == nil {
		e = &expiry{key: strings.Clone(key)}
		x.leases[e.key] = e
	} else {
		x.leave(e)
	}
	c, ok := x.ends.Get(at)
	if ok {
		c.last.next = e
	} else {
		c = &cohort{at: at}
		x.ends.Set(at, c)
	}
	e.cohort, e.previous, e.next, c.last = c, c.last, nil, e
}

// leave removes e from its cohort.
func (x *expiryIndex) leave(e *expiry) {
	x.expected = e.next
	if e.previous != nil {
		e.previous.next = e.next
	}
	if e.next != nil {
		e.next.previous = e.previous
	} else if e.cohort.last = e.previous; e.previous == nil {
		x.ends.Delete(e.cohort.at)
	}
}

// update applies a record change to the index.
func (x *expiryIndex) update(after lease.Record, now lease.Instant) {
	if !after.ExpiredAt(now) {
		x.set(after.Key, after.LeaseUntil)
	} else if e := x.leases[after.Key]; e != nil {
		x.leave(e)
		delete(x.leases, e.key)
	}
}

// popExpired removes the leases that have expired at now, and returns their keys, ordered by end and
// key.
func (x *expiryIndex) popExpired(now lease.Instant) (keys []string) {
	for at, c, ok := x.ends.Min(); ok && at <= now; at, c, ok = x.ends.Min() {
		x.ends.PopMin()
		x.expected = nil
		first := len(keys)
		for e := c.last; e != nil; e = e.previous {
			keys = append(keys, e.key)
			delete(x.leases, e.key)
		}
		slices.Sort(keys[first:])
	}
	return keys
}
