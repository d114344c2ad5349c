package core

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// Never is a time in the infinite future.
const Never = time.Duration(math.MaxInt64)

// maxBatches limits the open requests that renew standalone leases, and so a holder's share of a
// node's memory for calls: about 8 MiB with short keys.
const maxBatches = 32

// schedule says when to send what. Renewals do not wait for earlier ones: the store accepts them in
// any order.
type schedule struct {
	// round is when the session and the standalone leases are renewed next. It does not depend on
	// responses, so an outage neither synchronizes holders nor separates the leases of one.
	round time.Duration
	// open is when to open a session if there is none, or Never.
	open time.Duration
	// sessionDue is when to renew the session if no round comes first, or Never.
	sessionDue time.Duration
	// due says the same for each standalone lease. It is empty once all leases are attached.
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
	next := earliest(&c.checks)
	if len(s.queue) > 0 && s.batches < maxBatches {
		return c.now
	}
	if c.session != nil && !c.session.lapsed {
		next = min(next, c.SessionDeadline())
	}
	if c.active > 0 {
		next = min(next, s.round, s.open, s.sessionDue, earliest(&s.due))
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
	if c.now < s.open {
		return nil
	}
	s.open = Never
	if c.session != nil || s.opening {
		return nil
	}
	s.opening = true
	return &Opening{Request: lease.OpenSessionRequest{Owner: c.config.Owner, TTL: c.config.TTL}, began: c.now}
}

// takeSessionRenewal starts to renew the session if that is due, and otherwise returns nil.
func (c *Core) takeSessionRenewal() *SessionRenewal {
	s := &c.schedule
	if c.now < min(s.round, s.sessionDue) {
		return nil
	}
	s.sessionDue = Never
	if c.session == nil {
		return nil
	}
	return c.startSessionRenewal()
}

// takeBatches starts to renew the standalone leases that are due. In a round, all of them are, and it
// plans the next round.
func (c *Core) takeBatches() (batches [][]Renewal) {
	s := &c.schedule
	switch {
	case c.now >= s.round:
		c.planRound(c.now)
		c.enqueue(Never)
	case c.now >= earliest(&s.due):
		c.enqueue(min(s.round, c.now+c.config.interval()/8)) // those due soon share the request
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
	s := &c.schedule
	interval := c.config.interval()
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
	for at := earliest(&s.due); at <= until && at != Never; at = earliest(&s.due) {
		ties := len(s.queue)
		for earliest(&s.due) == at {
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
