package fsm

import (
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// sessionIndex indexes the unexpired sessions of a state file and its write buffer. It is all that
// sessions keep in memory, so max-sessions bounds that. Only the writer of the file uses it.
type sessionIndex struct {
	byExpiry   *btree.BTreeG[sessionExpiry]
	byIdentity map[string]int
}

type sessionExpiry struct {
	id    lease.SessionID
	until lease.Instant
}

func newSessionIndex() *sessionIndex {
	less := func(a, b sessionExpiry) bool { return a.until < b.until || a.until == b.until && a.id < b.id }
	return &sessionIndex{byExpiry: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true}), byIdentity: map[string]int{}}
}

func (x *sessionIndex) add(s session) {
	x.byExpiry.Set(sessionExpiry{s.ID, s.Until})
	x.byIdentity[strings.Clone(s.Identity)]++ // it may share the memory of a log entry
}

// remove does nothing if s is not in the index.
func (x *sessionIndex) remove(s session) {
	if _, ok := x.byExpiry.Delete(sessionExpiry{s.ID, s.Until}); !ok {
		return
	}
	if x.byIdentity[s.Identity]--; x.byIdentity[s.Identity] == 0 {
		delete(x.byIdentity, s.Identity)
	}
}

// dueSessions implements [records].
func (x *sessionIndex) dueSessions(now lease.Instant) (ids []lease.SessionID) {
	for e := range x.byExpiry.Scan {
		if e.until > now {
			break
		}
		ids = append(ids, e.id)
	}
	return ids
}

// countSessions implements [records].
func (x *sessionIndex) countSessions(identity string) int { return x.byIdentity[identity] }
