package eventlog

import (
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// expiryIndex orders the unexpired leases by expiry and key. An expiry changes no record, so the event log needs this
// index to know when to generate an "expired" event. It is not safe for concurrent use.
//
// A lease that a session extends is left out of the order, because every renewal of the session would move it. It is
// only counted, in held. When the session expires, the caller adds the lease to the order with schedule.
type expiryIndex struct {
	// ends is a [*btree.BTreeG]. The interface only saves build time: with the generic type here, every
	// importing package would compile all its methods again.
	ends interface {
		SetHint(expiry, *btree.PathHint) (expiry, bool)
		Delete(expiry) (expiry, bool)
		Min() (expiry, bool)
		PopMin() (expiry, bool)
	}
	// insertHint remembers where the latest insertion went. The next one is usually adjacent, because leases
	// with the same TTL expire in the order of their grants.
	insertHint btree.PathHint
	held       int // the number of unexpired leases
}

type expiry struct {
	at  lease.Instant
	key string // a copy, because the original would keep its whole log entry in memory
}

func newExpiryIndex() *expiryIndex {
	less := func(a, b expiry) bool { return a.at < b.at || (a.at == b.at && a.key < b.key) }
	return &expiryIndex{ends: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

// schedule adds the expiry of r to ends, without changing held. It is idempotent.
func (x *expiryIndex) schedule(r *lease.Record) {
	x.ends.SetHint(expiry{r.LeaseUntil, strings.Clone(r.Key)}, &x.insertHint)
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
