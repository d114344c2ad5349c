package raftnet

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// inFlightEntries is how many entries can be in flight at once: passed to raft, but still without a result.
const inFlightEntries = 2

// proposer batches queued mutations into log entries, and pipelines the entries.
//
// Callers add their mutations to the queue, and wait. Each mutation becomes an [item]. One goroutine,
// [proposer.run], takes a batch of items, adds acquires for clients that wait for a held key (see
// [proposer.nextItems]), stamps the entry with the cluster clock and passes it to raft. Each entry in flight has a
// goroutine that waits for its result, and gives the callers their outcomes.
type proposer struct {
	*replica
	queue   *proposalQueue
	waits   *waitQueues
	load    *renewalLoad // receives the cost of each entry, for admission control
	timings *timings     // stopwatches for log writes, applies and commits

	// inFlight counts entries with unresolved futures. entryProgressed is signaled when one is written or
	// resolved.
	inFlight          atomic.Int32
	entryProgressed   chan struct{}
	leadershipChanged chan struct{}
	paused            atomic.Bool // during a leadership transfer
	// disputedIndex is not 0 while this node's state may be wrong, so that it must reject mutations; see
	// [Node.SetDisputed].
	disputedIndex atomic.Uint64

	// The remaining fields belong to the goroutine of [proposer.run].
	carryOver       []*item   // items that have left the queue, but did not fit into the latest entry
	lastEntryNumber uint64    // numbers the entries, because their results can be handled out of order
	lastBatchSize   int       // the number of items in the latest entry
	proposedAt      time.Time // when the latest entry was passed to raft
}

func newProposer(r *replica, queue *proposalQueue, waits *waitQueues, load *renewalLoad, t *timings) *proposer {
	return &proposer{
		replica:           r,
		queue:             queue,
		waits:             waits,
		load:              load,
		timings:           t,
		entryProgressed:   make(chan struct{}, 1),
		leadershipChanged: make(chan struct{}, 1),
	}
}

// tick commits an entry with the leader's clock and no mutation.
func (p *proposer) tick(ctx context.Context) error {
	outcomes, err := p.propose(ctx, newCall(ctx, [][]byte{nil}))
	if err != nil {
		return err
	}
	return outcomes[0].Err
}

// isTick reports whether the item has no mutation, and only causes an entry.
func (it *item) isTick() bool { return it.body == nil }

// propose queues the items of c, and waits for their outcomes.
func (p *proposer) propose(ctx context.Context, c *call) ([]lease.Outcome, error) {
	if len(c.items) == 0 {
		return nil, nil
	}
	if p.raft.State() != raft.Leader {
		return nil, p.notLeader()
	}
	if err := p.waits.enqueue(c); err != nil {
		return nil, err
	}

	select {
	case <-c.done:
		return c.outcomes, nil
	case <-ctx.Done():
		return c.abandon(context.Cause(ctx)), nil
	case <-p.ctx.Done():
		return c.abandon(errors.New("this node is stopping")), nil
	}
}

// run packs the queued mutations into entries and proposes them. After each wake-up, the inner loop proposes
// entries until it has to wait again.
//
// Items that are not urgent "linger" in the queue for a while, in the hope of sharing an entry with others.
func (p *proposer) run() {
	var linger <-chan time.Time
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-p.queue.added:
		case <-p.entryProgressed:
		case <-p.leadershipChanged:
		case <-linger:
		}

		for {
			left, queued := p.queue.lingerLeft()
			due := queued && left <= 0
			if !due && len(p.carryOver) == 0 {
				// Wait for more items, or until the queued ones have waited long enough to share an entry.
				linger = nil
				if queued {
					linger = time.After(left)
				}
				break
			}

			if p.raft.State() != raft.Leader {
				p.queue.failAll(p.notLeader())
				finishAll(p.carryOver, p.notLeader())
				p.carryOver = nil
				break
			}
			if p.openedTerm() == nil {
				// A new leader must first "open" its term with a special entry. leadershipLoop commits that entry,
				// and then signals leadershipChanged.
				wakeup.Signal(p.reopenTerm)
				break
			}

			if !p.mayPipeline() {
				break // until more is queued, an entry is done, or the pause ends
			}
			p.proposeEntry()
		}
	}
}

// pause stops new entries until resume is called. Requests are still queued.
func (p *proposer) pause() { p.paused.Store(true) }

func (p *proposer) resume() {
	p.paused.Store(false)
	wakeup.Signal(p.leadershipChanged)
}

// idle reports whether no entry is in flight.
func (p *proposer) idle() bool { return p.inFlight.Load() == 0 }

// mayPipeline reports whether the next entry can be proposed now.
//
// An entry costs each node as much as tens of mutations, so few large entries are better than many small ones.
// While one entry is in flight, a second is therefore proposed only if it would be at least as large. A smaller
// batch waits, and grows with the mutations that arrive next.
func (p *proposer) mayPipeline() bool {
	if p.paused.Load() {
		return false
	}
	switch p.inFlight.Load() {
	case 0:
		return true
	case inFlightEntries:
		return false
	}

	// A second entry cannot be written before the first, so its batch may as well grow until then.
	if !p.latestEntryIsWritten() {
		return false
	}
	return len(p.carryOver) > 0 || p.queue.length() >= p.lastBatchSize
}

// latestEntryIsWritten reports whether raft has finished a write since the latest entry was proposed, and has
// none in progress.
func (p *proposer) latestEntryIsWritten() bool {
	_, writing := p.timings.writes.running()
	_, lastWriteEnded := p.timings.writes.last()
	return !writing && !lastWriteEnded.Before(p.proposedAt)
}

// wakeAfterWrite is called after each write to raft's stores. It wakes run(), because mayPipeline() may be true
// now.
func (p *proposer) wakeAfterWrite() {
	if p.inFlight.Load() > 0 {
		wakeup.Signal(p.entryProgressed)
	}
}

// proposeEntry packs one entry and passes it to raft.
func (p *proposer) proposeEntry() {
	items := p.nextItems()
	items = p.rejectIfDisputed(items)
	leading := p.openedTerm()
	if leading != nil {
		items = rejectOtherTerms(items, leading.term)
	}
	if len(items) == 0 || leading == nil {
		finishAll(items, p.notLeader()) // does nothing if there are no items
		return
	}

	bodies := make([][]byte, 0, len(items))
	for _, it := range items {
		if !it.isTick() {
			bodies = append(bodies, it.body)
		}
	}

	// A lease runs from the stamp of its entry, but its holder counts from when it sent the request. If the
	// stamp were earlier than that, the lease could expire while the holder relies on it. So the clock must be
	// read here, after the last item was added.
	stamp := fsm.Stamp{Reading: leading.reading(p.cfg.Clock.Monotonic()), Term: leading.term, Wall: p.cfg.Clock.Wall()}
	p.lastEntryNumber++
	number := p.lastEntryNumber
	began := p.cfg.Clock.Monotonic()
	p.proposedAt = time.Now()
	future, err := p.applyEntry(fsm.EncodeBatch(stamp, bodies))
	if err != nil {
		finishAll(items, err)
		return
	}

	p.lastBatchSize = len(items)
	p.inFlight.Add(1)
	p.wg.Go(func() {
		defer func() {
			p.inFlight.Add(-1)
			wakeup.Signal(p.entryProgressed)
		}()
		outcome := p.awaitEntry(number, items, future)
		took := p.cfg.Clock.Monotonic() - began
		p.cfg.Metrics.entry(outcome, len(bodies), took)
		if outcome == entryApplied {
			p.recordCost(items, took)
		}
	})
}

// recordCost learns from an applied entry. Its write and apply times limit the items of the next entries. How full
// it was, and how long its commit took, go into the load by which the leader admits new leases.
func (p *proposer) recordCost(items []*item, took time.Duration) {
	p.timings.commits.record(took)
	cost := p.adaptEntries(len(items))
	commitLatency := max(took, p.timings.commits.recent().Median())
	p.load.record(items, cost.fill(), commitLatency)
}

// nextItems returns the items of the next entry.
//
// Normally it takes a batch from the queue, and lets the wait queues "plan" it: they insert the acquires of
// waiters, for example after the release of their key. That can make the batch too large. The excess goes to
// carryOver, which later calls use up before they take a new batch.
func (p *proposer) nextItems() []*item {
	items := p.carryOver
	if len(items) == 0 {
		items = p.waits.takeBatch(p.cfg.Tuning.BatchBytes)
		if p.waits.needPlan(items) {
			items = p.waits.plan(items)
		}
	} else {
		// The items that were carried over can fill many entries, so renewals must not wait behind them. A
		// session's renewal can bring releases with it, so replan() keeps the carried-over acquires of those keys
		// from overtaking their waiters.
		items = p.queue.prependRenewals(items, p.cfg.Tuning.BatchBytes/2)
		items = p.waits.replan(items)
	}

	p.carryOver = nil
	size := 0
	for i, it := range items {
		size += len(it.body)
		if size > p.cfg.Tuning.BatchBytes && i > 0 { // the first item always fits
			p.carryOver = items[i:]
			return items[:i:i]
		}
	}
	return items
}

// rejectOtherTerms fails the items whose call is valid only in another term, and returns the rest. Only the calls
// that the wait queues create are bound to a term. All others have the term 0, which means any.
//
// Such an item is still queued if this node was deposed and reelected before run() noticed and emptied the queue.
func rejectOtherTerms(items []*item, term uint64) []*item {
	return slices.DeleteFunc(items, func(it *item) bool {
		stale := it.call.term != 0 && it.call.term != term
		if stale {
			it.finish(lease.Outcome{Err: lease.ErrUnavailable})
		}
		return stale
	})
}

func finishAll(items []*item, err error) {
	for _, it := range items {
		it.finish(lease.Outcome{Err: err})
	}
}
