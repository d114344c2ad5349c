package raftnet

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file decides how urgent a [call], the mutations of one [Node.Propose], is in the leader's queue.

// classify recognizes the calls that keep leases alive, and gives them priority. It also sets two fields by
// which admission control measures their load: ttl, the TTL of what they renew, and sessionCost, the work for a
// session, counted in renewals. Any other call keeps the normal priority.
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
		// Before the leader renews a session, it detaches the keys that the holder may no longer use.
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

// A log entry costs far more than one renewal in it. So the renewal of a session waits for other items with
// which to share an entry, for up to 1/sessionLingerShare of its TTL. maxSessionLinger stays below the 500 ms
// after which clients send a second request.
const (
	sessionLingerShare = 25
	maxSessionLinger   = 400 * time.Millisecond
)

// onSchedule reports whether a renewal of s that arrives now can afford to wait for other items. With a TTL of
// 8 s, that is so from 1 s to 4 s after the previous renewal.
//
// A later renewal is too close to the holder's deadline. An earlier one may be a retry: the holder has missed
// the previous response, and so has less time left than the session shows.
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
	sinceRenewal := s.TTL - s.Until.Sub(l.reading(n.cfg.Clock.Monotonic()))
	return sinceRenewal > s.TTL/8 && sinceRenewal < s.TTL/2
}
