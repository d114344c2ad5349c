package fsm

import (
	"cmp"
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// sessionIndex is an in-memory index of the stored sessions. It answers the questions that would otherwise need a scan
// of the state file for each log entry: which sessions are due to expire, how many an identity (an authenticated
// client) has, and which have obsolete detachments.
//
// A detachment is a stored note that a lease has left the session. It is obsolete once the holder has acknowledged it,
// and is then deleted, or "trimmed".
//
// Whenever a session changes, the [writeBuffer] removes the old version from the index, and adds the new one. Only the
// goroutine that applies entries uses the index.
type sessionIndex struct {
	// byExpiry and byIdentity have only the unexpired sessions, so the setting max-sessions limits their size.
	byExpiry   tree[sessionExpiry]
	byIdentity map[string]sessionUsage
	// untrimmed has the sessions, expired or not, that still have obsolete detachments.
	untrimmed tree[lease.SessionID]
}

// sessionUsage is the total of the unexpired sessions of an identity.
type sessionUsage struct {
	sessions int
	backlog  int64 // the number of detachments that are not acknowledged yet
}

type sessionExpiry struct {
	id    lease.SessionID
	until lease.Instant
}

func newSessionIndex() *sessionIndex {
	less := func(a, b sessionExpiry) bool { return a.until < b.until || (a.until == b.until && a.id < b.id) }
	return &sessionIndex{
		byExpiry:   btree.NewBTreeGOptions(less, btree.Options{NoLocks: true}),
		byIdentity: map[string]sessionUsage{},
		untrimmed:  btree.NewBTreeGOptions(cmp.Less[lease.SessionID], btree.Options{NoLocks: true}),
	}
}

// add indexes s. kind is rowLive if s is unexpired, and rowTombstone if it has expired but is still stored.
func (x *sessionIndex) add(kind byte, s session) {
	if s.detachments.trimmed < s.detachments.acknowledged {
		x.untrimmed.Set(s.ID)
	}
	if kind != rowLive {
		return
	}
	x.byExpiry.Set(sessionExpiry{s.ID, s.Until})
	used := x.byIdentity[s.Identity]
	identity := strings.Clone(s.Identity) // the original may share the memory of a log entry
	x.byIdentity[identity] = sessionUsage{sessions: used.sessions + 1, backlog: used.backlog + s.detachments.backlog()}
}

// remove undoes add. It does nothing if s is not in the index.
func (x *sessionIndex) remove(s session) {
	x.untrimmed.Delete(s.ID)
	if _, ok := x.byExpiry.Delete(sessionExpiry{s.ID, s.Until}); !ok {
		return
	}
	if used := x.byIdentity[s.Identity]; used.sessions > 1 {
		x.byIdentity[s.Identity] = sessionUsage{
			sessions: used.sessions - 1,
			backlog:  used.backlog - s.detachments.backlog(),
		}
	} else {
		delete(x.byIdentity, s.Identity)
	}
}

// dueSessions implements [priorSessions]. It returns the sessions whose expiry has come at now, the earliest first.
func (x *sessionIndex) dueSessions(now lease.Instant) (ids []lease.SessionID) {
	for e := range x.byExpiry.Scan {
		if e.until > now {
			break
		}
		ids = append(ids, e.id)
	}
	return ids
}

// countSessions implements [priorSessions].
func (x *sessionIndex) countSessions(identity string) int { return x.byIdentity[identity].sessions }

// backlog implements [priorSessions].
func (x *sessionIndex) backlog(identity string) int64 { return x.byIdentity[identity].backlog }

// nextUntrimmed implements [priorSessions]. It returns the lowest ID in untrimmed that is above after, or 0.
func (x *sessionIndex) nextUntrimmed(after lease.SessionID) (next lease.SessionID) {
	x.untrimmed.Ascend(after+1, func(id lease.SessionID) bool {
		next = id
		return false
	})
	return next
}
