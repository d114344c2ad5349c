package raftnet

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file decides how urgent a [call], the mutations of one [Node.Propose], is in the leader's queue.

// classify gives c priority if it keeps leases alive, so that other work cannot delay it until the leases expire. Any
// other call keeps the normal priority.
//
// For admission control, which measures the load of such calls, it also sets:
//
//   - c.ttl, the TTL of what c renews, by which a delay is judged
//   - c.sessionCost, a fixed cost for an operation on a session, in units of one renewal
func (n *Node) classify(c *call, mutations []lease.Mutation) {
	c.arrived = flow.Arrival(c.ctx)
	last := mutations[len(mutations)-1]
	allOthersAre := func(op lease.Op) bool {
		return !slices.ContainsFunc(mutations[:len(mutations)-1], func(m lease.Mutation) bool { return m.Op != op })
	}
	switch {
	case last.Op == lease.OpRenew && allOthersAre(lease.OpRenew):
		c.priority = priorityRenewal
		c.ttl = last.TTL
	case last.Op == lease.OpOpenSession && len(mutations) == 1:
		c.priority = priorityRenewal
		c.sessionCost = openCost
		c.ttl = last.TTL
	case last.Op == lease.OpDetach && allOthersAre(lease.OpDetach):
		// These calls are part of a session's renewal. The leader first removes ("detaches") the keys from the session
		// that the holder is no longer permitted to use.
		c.priority = priorityRenewal
		c.sessionCost = 1
	case last.Op == lease.OpRenewSession && allOthersAre(lease.OpRelease):
		// A holder can send releases along with the renewal of its session.
		s, known := n.cfg.FSM.Session(last.Session)
		c.priority = priorityRenewal
		c.sessionCost = 1
		c.ttl = s.TTL
		if known && len(mutations) == 1 && n.onSchedule(s) {
			c.lingerUntil = c.arrived.Add(min(s.TTL/sessionLingerShare, maxSessionLinger))
		}
	}
}

// A log entry costs far more than one renewal in it. So the renewal of a session can "linger": it waits in the queue
// for other mutations with which to share an entry.
const (
	// sessionLingerShare limits the wait to 1/25 of the session's TTL.
	sessionLingerShare = 25
	// maxSessionLinger stays below the 500 ms after which clients send a second request.
	maxSessionLinger = 400 * time.Millisecond
)

// onSchedule reports whether a renewal of s that arrives now can afford to linger. That depends on the time since the
// previous renewal. With a TTL of 8 s:
//
//	up to 1 s    no: it may be a retry after a lost response, so the holder has less time left than s shows
//	1 s to 4 s   yes
//	from 4 s     no: the holder's deadline is too close
func (n *Node) onSchedule(s lease.Session) bool {
	l := n.openedTerm()
	if l == nil {
		return false
	}
	// During an election, the cluster clock stops while the holder's clock runs on. So the time since the
	// previous renewal is known only if that came after l.base, the start of this term.
	renewedInThisTerm := s.Until.Sub(l.base) > s.TTL
	if !renewedInThisTerm {
		return false
	}
	now := l.reading(n.cfg.Clock.Monotonic()) // on the cluster clock
	sinceRenewal := s.TTL - s.Until.Sub(now)
	return sinceRenewal > s.TTL/8 && sinceRenewal < s.TTL/2
}
