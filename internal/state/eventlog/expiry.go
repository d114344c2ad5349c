package eventlog

import (
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// expiryIndex orders the unexpired leases by end and key. The leases of an unexpired session are only
// counted. It is not safe for concurrent use.
//
// An expiry changes no record, so the log needs this index to know when to generate its event.
type expiryIndex struct {
	// ends is a [*btree.BTreeG]. With that type, every importer would compile its methods again.
	ends interface {
		SetHint(expiry, *btree.PathHint) (expiry, bool)
		Delete(expiry) (expiry, bool)
		Min() (expiry, bool)
		PopMin() (expiry, bool)
	}
	// latest is the position of the latest insertion. Leases with one TTL end in the order of their grants.
	latest btree.PathHint
	held   int
}

type expiry struct {
	at  lease.Instant
	key string // a copy: it keeps no log entry alive
}

func newExpiryIndex() *expiryIndex {
	less := func(a, b expiry) bool { return a.at < b.at || a.at == b.at && a.key < b.key }
	return &expiryIndex{ends: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

// schedule adds the end of a lease that is already counted. It is idempotent.
func (x *expiryIndex) schedule(r *lease.Record) {
	x.ends.SetHint(expiry{r.LeaseUntil, strings.Clone(r.Key)}, &x.latest)
}

// add adds the unexpired lease c.After.
func (x *expiryIndex) add(c RecordChange) {
	x.held++
	if !c.InSession {
		x.schedule(c.After)
	}
}

// update applies a record change to the index.
func (x *expiryIndex) update(c RecordChange, now lease.Instant) {
	if c.Before != nil && !c.Before.ExpiredAt(now) {
		x.held--
		x.ends.Delete(expiry{c.Before.LeaseUntil, c.Before.Key})
	}
	if !c.After.ExpiredAt(now) {
		x.add(c)
	}
}

// popExpired removes up to limit leases that have expired at now, and returns their keys in order.
func (x *expiryIndex) popExpired(now lease.Instant, limit int) (keys []string) {
	for len(keys) < limit {
		e, ok := x.ends.Min()
		if !ok || e.at > now {
			break
		}
		x.ends.PopMin()
		keys = append(keys, e.key)
	}
	x.held -= len(keys)
	return keys
}
