package core

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// This file decides when the holder sends which request. Package holder does the sending: it sleeps until [Core.Next],
// and then sends what [Core.TakeRequests] returns.
//
// Renewals are sent in periodic "rounds". A round renews the session, and every lease that is not attached to it. With
// the default interval and a TTL of 10 s:
//
//	0.0 s   The first lease is acquired.
//	0.4 s   A session is opened.
//	3.3 s   A round renews the lease, which attaches it to the session.
//	6.7 s   A round renews only the session.
//
// Between rounds, a renewal is sent only if it has an earlier due time of its own, as a retry does.

// Never is a time in the infinite future.
const Never = time.Duration(math.MaxInt64)

// schedule says when to send what. Renewals do not wait for earlier ones: the store accepts them in
// any order.
type schedule struct {
	// nextRound is when the next round starts. It does not depend on responses. If it did, all holders would
	// renew at the same moment after an outage, and the leases of one holder would drift into separate
	// requests.
	nextRound time.Duration
	// openDue is when to open a session if there is none, or Never.
	openDue time.Duration
	// sessionDue is when to renew the session if no round comes first, or Never.
	sessionDue time.Duration
	opening    bool // an [Opening] is in flight

	batchSchedule // for standalone leases
}

// Requests is what the holder must send.
type Requests struct {
	Open    *Opening        // or nil; see [Core.Opened]
	Session *SessionRenewal // or nil; see [Core.SessionRenewed]
	Batches [][]Renewal     // see [Core.BatchRenewed]
}

// Next returns when [Core.Advance] or [Core.TakeRequests] has work, unless an input comes first.
func (c *Core) Next() time.Duration {
	s := &c.schedule
	next := earliest(&c.checks) // the next lease to fence or to remove
	if s.canStartBatch() {
		return c.now
	}
	if c.session != nil && !c.session.lapsed { // its deadline is still ahead
		next = min(next, c.SessionDeadline())
	}
	if c.active > 0 { // some lease is held, or can resume
		next = min(next, s.nextRound, s.openDue, s.sessionDue, earliest(&s.due))
	}
	return next
}

func earliest(timers *timerheap.Heap[time.Duration, *Lease]) time.Duration {
	if _, at, ok := timers.First(); ok {
		return at
	}
	return Never
}

// TakeRequests starts the requests that are due. Without leases, the session is left to expire.
func (c *Core) TakeRequests() (r Requests) {
	s := &c.schedule
	if c.active == 0 {
		s.queue = nil
		return r
	}
	if c.now >= s.openDue {
		r.Open = c.takeOpening()
	}
	if c.now >= min(s.nextRound, s.sessionDue) {
		r.Session = c.takeSessionRenewal()
	}
	if c.now >= s.nextRound {
		c.planRound(c.now)
		c.enqueueAll()
	} else {
		c.enqueueDue()
	}
	r.Batches = c.takeBatches()
	return r
}

// takeOpening starts to open a session. It returns nil if one is open or being opened.
func (c *Core) takeOpening() *Opening {
	s := &c.schedule
	s.openDue = Never
	if c.session != nil || s.opening {
		return nil
	}
	s.opening = true
	return &Opening{Request: lease.OpenSessionRequest{Owner: c.config.Owner, TTL: c.config.TTL}, began: c.now}
}

// takeSessionRenewal starts to renew the session. It returns nil if there is none.
func (c *Core) takeSessionRenewal() *SessionRenewal {
	c.schedule.sessionDue = Never
	if c.session == nil {
		return nil
	}
	return c.startSessionRenewal()
}

// startRounds plans the first round when a holder without leases is granted one. sent is when it requested that grant.
func (c *Core) startRounds(sent time.Duration) {
	// A session may be left from earlier leases. It is reused only if it is certain to last until the first round.
	latestFirstRound := sent + c.config.maxInterval()
	if c.session != nil && c.SessionDeadline() <= latestFirstRound {
		c.dropSession()
	}
	c.schedule.sessionDue = Never
	c.planRound(sent)
}

// planRound schedules the next round for about one interval after from.
//
// If there is no session, it also plans to open one after an eighth of the interval. Any sooner would waste a request
// on a lease that is held only briefly. Any later, and the leader would not see a surge of new holders in time to
// throttle it before their renewals begin.
func (c *Core) planRound(from time.Duration) {
	s := &c.schedule
	interval := c.config.interval()
	s.nextRound = from + Spread(interval, c.random.Int64N)
	s.openDue = Never
	if !c.config.Manual && c.session == nil {
		s.openDue = from + interval/8
	}
}
