package core

import (
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// maxBatches limits the batches of renewals that are in flight. That limits the memory that one holder's requests take
// on a node, to about 8 MiB with short keys.
const maxBatches = 32

// batchSchedule groups the renewals of standalone leases, which no session extends, into batches of one request each.
// A lease cycles through these steps:
//
//  1. It waits in the heap due, with Lease.upkeep set to scheduled. It leaves when its renewal is due, or at the next
//     "round", the periodic time at which all leases are renewed together.
//  2. It waits in queue, with Lease.upkeep set to queued, until fewer than maxBatches requests are in flight.
//  3. Its renewal is sent. It returns to step 1 immediately, so that it is renewed again even if no response arrives.
type batchSchedule struct {
	// due says when to renew each standalone lease if no round comes first.
	due timerheap.Heap[time.Duration, *Lease]
	// queue has the leases that wait for a batch. A lease that is released or attached meanwhile stays in the slice,
	// but its upkeep changes, so startBatch skips it.
	queue   []*Lease
	batches int // in flight
}

func (s *batchSchedule) canStartBatch() bool { return len(s.queue) > 0 && s.batches < maxBatches }

// enqueueAll queues all scheduled leases for a round, the most urgent first.
func (c *Core) enqueueAll() {
	for earliest(&c.schedule.due) != Never {
		c.enqueueEarliest()
	}
	for _, l := range c.schedule.queue {
		l.purpose = retry.First
	}
}

// enqueueDue queues the leases that are due. To save requests, it then adds those that would be due within an eighth
// of the renewal interval.
func (c *Core) enqueueDue() {
	s := &c.schedule
	if c.now < earliest(&s.due) {
		return
	}
	soon := min(s.nextRound, c.now+c.config.interval()/8)
	for earliest(&s.due) <= soon {
		c.enqueueEarliest()
	}
}

// enqueueEarliest queues the leases that share the earliest due time. It sorts them by key, because neighboring keys
// share pages in the cluster's database, so each batch rewrites few pages.
func (c *Core) enqueueEarliest() {
	s := &c.schedule
	at := earliest(&s.due)
	start := len(s.queue)
	for earliest(&s.due) == at {
		l, _, _ := s.due.First()
		c.setUpkeep(l, queued) // also removes l from s.due
		l.purpose = l.renewals.purposeBetweenRounds()
		s.queue = append(s.queue, l)
	}
	slices.SortFunc(s.queue[start:], func(a, b *Lease) int { return strings.Compare(a.Key, b.Key) })
}

// takeBatches starts to renew the queued leases, as far as maxBatches allows.
func (c *Core) takeBatches() (batches [][]Renewal) {
	for c.schedule.canStartBatch() {
		batch := c.startBatch()
		if len(batch) > 0 {
			c.schedule.batches++
			batches = append(batches, batch)
		}
	}
	return batches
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
