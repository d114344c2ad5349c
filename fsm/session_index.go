package fsm

import (
	"cmp"
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// sessionIndex indexes the sessions of a state file and its write buffer. It is all that sessions keep
// in memory. Only the writer of the file uses it.
type sessionIndex struct {
	// byExpiry and byIdentity have the unexpired sessions, so max-sessions bounds them.
	byExpiry   tree[sessionExpiry]
	byIdentity map[string]sessionUsage
	// untrimmed has the sessions and tombstones with rows of acknowledged detachments.
	untrimmed tree[lease.SessionID]
}

// sessionUsage is the total of the unexpired sessions of an identity.
type sessionUsage struct {
	sessions int
	backlog  int64
}

type sessionExpiry struct {
	id    lease.SessionID
	until lease.Instant
}

func newSessionIndex() *sessionIndex {
	less := func(a, b sessionExpiry) bool { return a.until < b.until || a.until == b.until && a.id < b.id }
	return &sessionIndex{
		byExpiry:   btree.NewBTreeGOptions(less, btree.Options{NoLocks: true}),
		byIdentity: map[string]sessionUsage{},
		untrimmed:  btree.NewBTreeGOptions(cmp.Less[lease.SessionID], btree.Options{NoLocks: true}),
	}
}

// add indexes s, whose row has that kind.
func (x *sessionIndex) add(kind byte, s session) {
	if s.trimmed < s.acknowledged {
		x.untrimmed.Set(s.ID)
	}
	if kind != rowLive {
		return
	}
	x.byExpiry.Set(sessionExpiry{s.ID, s.Until})
	used := x.byIdentity[s.Identity]
	identity := strings.Clone(s.Identity) // the original may share the memory of a log entry
	x.byIdentity[identity] = sessionUsage{used.sessions + 1, used.backlog + s.backlog()}
}

// remove does nothing if s is not in the index.
func (x *sessionIndex) remove(s session) {
	x.untrimmed.Delete(s.ID)
	if _, ok := x.byExpiry.Delete(sessionExpiry{s.ID, s.Until}); !ok {
		return
	}
	if used := x.byIdentity[s.Identity]; used.sessions > 1 {
		x.byIdentity[s.Identity] = sessionUsage{used.sessions - 1, used.backlog - s.backlog()}
	} else {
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
func (x *sessionIndex) countSessions(identity string) int { return x.byIdentity[identity].sessions }

// backlog implements [records].
func (x *sessionIndex) backlog(identity string) int64 { return x.byIdentity[identity].backlog }

// nextUntrimmed implements [records].
func (x *sessionIndex) nextUntrimmed(after lease.SessionID) (next lease.SessionID) {
	x.untrimmed.Ascend(after+1, func(id lease.SessionID) bool {
		next = id
		return false
	})
	return next
}
