package core

import (
	"github.com/leasenode/leasenode/lease"
)

// carryRelease makes the session's renewals "carry" the release of l: each includes it, until one succeeds.
// Otherwise, if the lease's own release failed, the session would keep it alive (CarryReleases).
//
// It does so even if l is not known to be attached. Any renewal that named the session may have attached it,
// although no response has said so (PendingOnceSent).
func (c *Core) carryRelease(l *Lease) {
	if s := c.session; s != nil && l.attachment.requested == s {
		s.givenUp.push(l)
	}
}

// nextReleases returns the leases whose releases the next renewal of s carries. It stops at a full batch, or
// releasing many leases would take quadratic time.
func (c *Core) nextReleases(s *session) (batch []*Lease) {
	for n := len(s.givenUp); n > 0 && len(batch) < lease.MaxBatchRelease; n-- {
		l := s.givenUp.pop()
		if !l.awaitsRelease(s) {
			continue
		}
		s.givenUp.push(l) // it gets further turns until its release is confirmed
		if !c.awaitsCalls(l) {
			batch = append(batch, l)
		}
	}
	return batch
}

// awaitsCalls reports whether the release of l must wait for the user's earlier calls, which it would make fail.
func (c *Core) awaitsCalls(l *Lease) bool { return l.calls != 0 && !c.pastDeadline(l) }

// awaitsRelease reports whether l, which was given up, may still be attached to s at the store.
func (l *Lease) awaitsRelease(s *session) bool {
	return !l.phase.Ended() && l.attachment.requested == s
}

// confirmRelease records that a renewal of s has released l, so that s no longer extends it.
func (l *Lease) confirmRelease(s *session) {
	l.ownEnd = max(l.ownEnd, s.end)
	l.attachment.requested = nil
}

// releaseQueue is a first-in, first-out queue.
type releaseQueue []*Lease

func (q *releaseQueue) push(l *Lease) { *q = append(*q, l) }

func (q *releaseQueue) pop() *Lease {
	l := (*q)[0]
	(*q)[0] = nil // for the garbage collector
	*q = (*q)[1:]
	return l
}
