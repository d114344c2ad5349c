package core

import (
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// Never is a time in the infinite future.
const Never = time.Duration(1<<63 - 1)

// maxBatches limits the open requests that renew standalone leases, and so a holder's share of a
// node's memory for calls: about 8 MiB with short keys.
const maxBatches = 32

// schedule says when to send what. Renewals do not wait for earlier ones: the store accepts them in
// any order.
type schedule struct {
	// round is when the session and the standalone leases are renewed next. It does not depend on
	// responses, so an outage neither synchronizes holders nor separates the leases of one.
	round time.Duration
	// Before that round, a missing session is opened at open, the session is renewed at sessionDue, and
	// each standalone lease at its time in due, which is empty at rest.
	open, sessionDue time.Duration
	due              timerheap.Heap[time.Duration, *Lease]
	// queue has the leases that are due and wait for a batch, and stale others that are no longer queued.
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
	s, next := &c.schedule, first(&c.checks)
	if len(s.queue) > 0 && s.batches < maxBatches {
		return c.now
	}
	if c.session != nil && !c.session.lapsed {
		next = min(next, c.SessionDeadline())
	}
	if c.active > 0 {
		next = min(next, s.round, s.open, s.sessionDue, first(&s.due))
	}
	return next
}

func first(timers *timerheap.Heap[time.Duration, *Lease]) time.Duration {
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
	if c.now >= s.open {
		s.open = Never
		if c.session == nil && !s.opening {
			s.opening = true
			r.Open = &Opening{Request: lease.OpenSessionRequest{Owner: c.config.Owner, TTL: c.config.TTL}, began: c.now}
		}
	}
	if c.now >= min(s.round, s.sessionDue) {
		s.sessionDue = Never
		if c.session != nil {
			r.Session = c.startSessionRenewal()
		}
	}
	switch {
	case c.now >= s.round:
		c.planRound(c.now)
		c.enqueue(Never)
	case c.now >= first(&s.due):
		c.enqueue(min(s.round, c.now+c.config.interval()/8)) // those due soon share the request
	}
	for len(s.queue) > 0 && s.batches < maxBatches {
		if batch := c.startBatch(); len(batch) > 0 {
			s.batches++
			r.Batches = append(r.Batches, batch)
		}
	}
	return r
}

// startRounds plans the first round after a time without leases, for a grant that was requested at
// sent. It keeps the previous session if that lasts until then.
func (c *Core) startRounds(sent time.Duration) {
	if c.session != nil && c.SessionDeadline() <= sent+c.config.maxInterval() {
		c.dropSession()
	}
	c.schedule.sessionDue = Never
	c.planRound(sent)
}

// planRound schedules the round that follows a renewal or grant at from. A session is opened an eighth
// of the way there: a short lock needs none, and the leader learns of a surge of new holders in time to
// stop it.
func (c *Core) planRound(from time.Duration) {
	s, interval := &c.schedule, c.config.interval()
	s.round = from + Spread(interval, c.random.Int64N)
	s.open = Never
	if !c.config.Manual && c.session == nil {
		s.open = from + interval/8
	}
}

// enqueue queues the leases that are due by until, the most urgent first. Ties are in key order, so
// that each batch rewrites few pages of the store.
func (c *Core) enqueue(until time.Duration) {
	s := &c.schedule
	for at := first(&s.due); at <= until && at != Never; at = first(&s.due) {
		ties := len(s.queue)
		for first(&s.due) == at {
			l, _, _ := s.due.First()
			c.setUpkeep(l, queued)
			s.queue = append(s.queue, l)
		}
		slices.SortFunc(s.queue[ties:], func(a, b *Lease) int { return strings.Compare(a.Key, b.Key) })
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
		s.queue = nil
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

// BeginRescue renews l automatically, starting now, even if renewals are manual.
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
