package eventlog

import (
	"slices"
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// expiryIndex has the ends of all unexpired leases. Leases that are renewed together end together,
// so only the distinct ends are kept in order, and a renewal compares no keys. It is not safe for
// concurrent use.
type expiryIndex struct {
	leases map[string]*expiry
	ends   *btree.Map[lease.Instant, *cohort]
}

// cohort has the leases that end at the same instant, in no order. It is never empty.
type cohort struct {
	at     lease.Instant
	leases []*expiry
}

type expiry struct {
	key    string // a copy: it keeps no log entry alive
	cohort *cohort
	index  int // in cohort.leases
}

func newExpiryIndex() expiryIndex {
	return expiryIndex{leases: map[string]*expiry{}, ends: &btree.Map[lease.Instant, *cohort]{}}
}

// set sets the end of the lease of key.
func (x expiryIndex) set(key string, at lease.Instant) {
	e := x.leases[key]
	if e == nil {
		e = &expiry{key: strings.Clone(key)}
		x.leases[e.key] = e
	} else {
		x.leave(e)
	}
	c, ok := x.ends.Get(at)
	if !ok {
		c = &cohort{at: at}
		x.ends.Set(at, c)
	}
	e.cohort, e.index = c, len(c.leases)
	c.leases = append(c.leases, e)
}

// leave removes e from its cohort.
func (x expiryIndex) leave(e *expiry) {
	c, last := e.cohort, len(e.cohort.leases)-1
	c.leases[e.index] = c.leases[last]
	c.leases[e.index].index = e.index
	switch c.leases = slices.Delete(c.leases, last, last+1); {
	case last == 0:
		x.ends.Delete(c.at)
	case last < cap(c.leases)/8:
		c.leases = slices.Clone(c.leases)
	}
}

// update follows a change of a record.
func (x expiryIndex) update(after lease.Record, now lease.Instant) {
	if !after.ExpiredAt(now) {
		x.set(after.Key, after.LeaseUntil)
	} else if e := x.leases[after.Key]; e != nil {
		x.leave(e)
		delete(x.leases, e.key)
	}
}

// popExpired removes the leases that have expired at now, and returns their keys, ordered by end and
// key.
func (x expiryIndex) popExpired(now lease.Instant) (keys []string) {
	for at, c, ok := x.ends.Min(); ok && at <= now; at, c, ok = x.ends.Min() {
		x.ends.PopMin()
		for _, e := range c.leases {
			keys = append(keys, e.key)
			delete(x.leases, e.key)
		}
		slices.Sort(keys[len(keys)-len(c.leases):])
	}
	return keys
}
