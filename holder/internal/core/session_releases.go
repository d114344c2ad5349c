package core

import (
	"github.com/leasenode/leasenode/lease"
)

// This file makes sure that a session does not keep a released lease alive. Suppose that the user releases a lease, and
// that request fails. The lease is still attached at the store, so each renewal of the session would extend it, and its
// key would never become free.
//
// So the session's renewals "carry" the release: each renewal includes it in its request, until one succeeds. Names in
// parentheses are rules of the model in docs/spec/session.pml.

// carryRelease queues the release of l for the session's renewals (CarryReleases).
//
// It is enough that l has asked to join the session. The store may have attached l even if no response has said so
// (PendingOnceSent).
func (c *Core) carryRelease(l *Lease) {
	if s := c.session; s != nil && l.attachment.requested == s {
		s.givenUp.push(l)
	}
}

// nextReleases returns the leases whose releases the next renewal of s carries.
//
// It rotates the queue s.givenUp: each lease is taken from the front, and goes to the back unless its release is
// confirmed. It stops as soon as the batch is full. Otherwise every renewal would scan the whole queue, and releasing
// many leases would take quadratic time.
func (c *Core) nextReleases(s *session) (batch []*Lease) {
	for n := len(s.givenUp); n > 0 && len(batch) < lease.MaxBatchRelease; n-- {
		l := s.givenUp.pop()
		if !l.awaitsRelease(s) {
			continue
		}
		s.givenUp.push(l) // this renewal may fail too
		if !c.awaitsCalls(l) {
			batch = append(batch, l)
		}
	}
	return batch
}

// awaitsCalls reports whether the release of l must wait, because the user has made an earlier call on l, such as a
// renewal, that is still pending. That call would fail if the release overtook it. The wait ends at the deadline of l.
func (c *Core) awaitsCalls(l *Lease) bool { return l.calls != 0 && !c.pastDeadline(l) }

// awaitsRelease reports whether l, which the user has released, may still be attached to s at the store.
func (l *Lease) awaitsRelease(s *session) bool {
	return !l.phase.Ended() && l.attachment.requested == s
}

// confirmRelease records that a renewal of s has released l, so that s no longer extends it.
func (l *Lease) confirmRelease(s *session) {
	l.ownEnd = max(l.ownEnd, s.end) // s may have extended l until now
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
