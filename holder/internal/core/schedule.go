package core

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// This file decides when the holder sends which request. The "shell", package holder, does the sending.
//
// Renewals are sent in "rounds", by default about every third of the TTL. A round renews the session and every
// "standalone" lease, which is one that is not attached to the session. Between rounds, a renewal is sent only if it
// has an earlier due time of its own, as a retry does.
//
// Standalone leases are renewed in batches, one request each. The upkeep field of such a lease says where it
// is:
//
//	scheduled  in schedule.due, waiting for its due time or the next round
//	queued     in schedule.queue, waiting for a place in a batch
//
// When its renewal starts, the lease is scheduled again, until a response says that it is attached to the
// session.

// Never is a time in the infinite future.
const Never = time.Duration(math.MaxInt64)

// maxBatches limits the open requests that renew standalone leases, and so a holder's share of a
// node's memory for calls: about 8 MiB with short keys.
const maxBatches = 32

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
	// due says when to renew each standalone lease if no round comes first.
	due timerheap.Heap[time.Duration, *Lease]
	// queue has the leases that are due and wait for a batch. An entry is stale, and is skipped, if
	// the upkeep of its lease is no longer queued.
	queue   []*Lease
	batches int  // in flight
	opening bool // an [Opening] is in flight
}

// Requests is what the shell must send.
type Requests struct {
	Open    *Opening        // or nil; see [Core.Opened]
	Session *SessionRenewal // or nil; see [Core.SessionRenewed]
	Batches [][]Renewal     // see [Core.BatchRenewed]
}

// Next returns when [Core.Advance] or [Core.TakeRequests] has work, unless an input comes first.
func (c *Core) Next() time.Duration {
	s := &c.schedule
	next := earliest(&c.checks) // the next lease to fence or to remove
	if len(s.queue) > 0 && s.batches < maxBatches {
		return c.now
	}
	if c.session != nil && !c.session.lapsed { // its deadline is still ahead
		next = min(next, c.SessionDeadline())
	}
	if c.active > 0 {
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
	r.Open = c.takeOpening()
	r.Session = c.takeSessionRenewal()
	r.Batches = c.takeBatches()
	return r
}

// takeOpening starts to open a session if that is due, and otherwise returns nil.
func (c *Core) takeOpening() *Opening {
	s := &c.schedule
	if c.now < s.openDue {
		return nil
	}
	s.openDue = Never
	if c.session != nil || s.opening {
		return nil
	}
	s.opening = true
	return &Opening{Request: lease.OpenSessionRequest{Owner: c.config.Owner, TTL: c.config.TTL}, began: c.now}
}

// takeSessionRenewal starts to renew the session if that is due, and otherwise returns nil.
func (c *Core) takeSessionRenewal() *SessionRenewal {
	s := &c.schedule
	if c.now < min(s.nextRound, s.sessionDue) {
		return nil
	}
	s.sessionDue = Never
	if c.session == nil {
		return nil
	}
	return c.startSessionRenewal()
}

// takeBatches starts to renew the standalone leases that are due. If it is time for a round, it renews all
// standalone leases, and plans the next round.
func (c *Core) takeBatches() (batches [][]Renewal) {
	s := &c.schedule
	switch {
	case c.now >= s.nextRound:
		c.planRound(c.now)
		c.enqueue(Never) // all leases, whatever their due time
	case c.now >= earliest(&s.due):
		// Include the leases that are due soon, so that they share the request.
		soon := c.now + c.config.interval()/8
		c.enqueue(min(s.nextRound, soon))
	}

	for len(s.queue) > 0 && s.batches < maxBatches {
		batch := c.startBatch()
		if len(batch) > 0 {
			s.batches++
			batches = append(batches, batch)
		}
	}
	return batches
}

// startRounds plans the first round when a holder without leases is granted one. sent is when it requested that
// grant. A session that is left from earlier leases is reused, unless it could reach its deadline before that
// round.
func (c *Core) startRounds(sent time.Duration) {
	if c.session != nil && c.SessionDeadline() <= sent+c.config.maxInterval() {
		c.dropSession()
	}
	c.schedule.sessionDue = Never
	c.planRound(sent)
}

// planRound schedules the next round for about one interval after from.
//
// If there is no session, it also plans to open one after an eighth of the interval, which is about 0.4 s with
// a TTL of 10 s. Waiting that long saves the request if the lease is released sooner. Waiting no longer lets
// the leader see a surge of new holders, and throttle it, before their renewals begin.
func (c *Core) planRound(from time.Duration) {
	s := &c.schedule
	interval := c.config.interval()
	s.nextRound = from + Spread(interval, c.random.Int64N)
	s.openDue = Never
	if !c.config.Manual && c.session == nil {
		s.openDue = from + interval/8
	}
}

// enqueue queues the leases that are due by until, the most urgent first. Ties are in key order, so
// that each batch rewrites few pages of the store.
func (c *Core) enqueue(until time.Duration) {
	s := &c.schedule
	for at := earliest(&s.due); at <= until && at != Never; at = earliest(&s.due) {
		// Move all leases with this due time to the queue, and then sort only those.
		firstTie := len(s.queue)
		for earliest(&s.due) == at {
			l, _, _ := s.due.First()
			c.setUpkeep(l, queued)
			s.queue = append(s.queue, l)
		}
		slices.SortFunc(s.queue[firstTie:], func(a, b *Lease) int { return strings.Compare(a.Key, b.Key) })
	}
}

// startBatch starts the renewals at the head of the queue that are still needed.
func (c *Core) startBatch() []Renewal {
	s := &c.schedule
	size := min(len(s.queue), lease.MaxBatchRenew)
	batch := make([]Renewal, 0, size)
	for _, l := range s.queue[:size] {
		if l.upkeep == queued {
			c.setUpkeep(l, scheduled)
			batch = append(batch, c.startRenewal(l, size))
		}
	}
	s.queue = s.queue[size:]
	if len(s.queue) == 0 {
		s.queue = nil // frees the backing array
	}
	return batch
}

// BatchRenewed handles one outcome for each renewal of batch, and returns an error or nil for each.
func (c *Core) BatchRenewed(batch []Renewal, outcomes []lease.Outcome) []error {
	c.schedule.batches--
	errs := make([]error, len(batch))
	for i, r := range batch {
		errs[i] = c.Renewed(r, outcomes[i])
	}
	return errs
}

// manage starts to renew l automatically, first at due.
func (c *Core) manage(l *Lease, due time.Duration) {
	c.setUpkeep(l, scheduled)
	c.renewBy(l, due)
}

// renewBy sets the latest time for the next renewal of l, if it needs one of its own.
func (c *Core) renewBy(l *Lease, at time.Duration) {
	if l.upkeep == scheduled {
		c.schedule.due.Set(&l.dueTimer, l, at)
	}
}

// BeginRescue renews l automatically, starting now, even if renewals are manual. The shell uses it for a
// fenced lease whose work has stopped, and so cannot renew it.
func (c *Core) BeginRescue(l *Lease) {
	if c.config.Manual && l.phase.Active() {
		c.manage(l, c.now)
	}
}

// EndRescue undoes [Core.BeginRescue].
func (c *Core) EndRescue(l *Lease) {
	if c.config.Manual {
		c.setUpkeep(l, unmanaged)
	}
}
