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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// inFlightEntries is how many entries can be in flight at once: passed to raft, but still without a result.
const inFlightEntries = 2

// proposer batches queued mutations into log entries, and pipelines the entries.
//
// Callers add their mutations to the queue, and wait. Each mutation becomes an [item]. One goroutine,
// [proposer.run], takes a batch of items, stamps the entry with the cluster clock and passes it to raft. Each entry
// in flight has a goroutine that waits for its result, and gives the callers their outcomes.
type proposer struct {
	*replica
	queue   *proposalQueue
	waits   *waitQueues
	timings *timings // stopwatches for log writes, applies and commits

	// inFlight counts the entries in flight. entryProgressed is signaled when one of them has been written to this
	// node's log, or has its result.
	inFlight        atomic.Int32
	entryProgressed chan struct{}
	stateChanged    chan struct{} // signaled when a term opens or ends, or a pause ends
	pauses          atomic.Int32  // one for each leadership transfer in progress
	// disputedIndex is normally 0. Otherwise this node's state at that log index differs from a peer's, and may be
	// wrong, so it rejects mutations; see [Node.SetDisputed].
	disputedIndex atomic.Uint64

	// The remaining fields belong to the goroutine of [proposer.run].
	batcher         batcher
	lingerEnded     <-chan time.Time // fires when the queued items have waited long enough for others to join them
	lastEntryNumber uint64           // numbers the entries, because their results can be handled out of order
	lastBatchSize   int              // the number of items in the latest entry
	proposedAt      time.Time        // when the latest entry was passed to raft
}

func newProposer(r *replica, queue *proposalQueue, waits *waitQueues, t *timings) *proposer {
	return &proposer{
		replica:         r,
		queue:           queue,
		waits:           waits,
		timings:         t,
		batcher:         batcher{queue: queue, waits: waits, maxBytes: r.cfg.Tuning.BatchBytes},
		entryProgressed: make(chan struct{}, 1),
		stateChanged:    make(chan struct{}, 1),
	}
}

// tick commits an entry with the leader's clock and no mutation.
func (p *proposer) tick(ctx context.Context) error {
	outcomes, err := p.propose(ctx, newTick(ctx))
	if err != nil {
		return err
	}
	return outcomes[0].Err
}

// propose queues the items of c, and waits for their outcomes.
func (p *proposer) propose(ctx context.Context, c *call) ([]protocol.Outcome, error) {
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

// run proposes entries until the node stops.
func (p *proposer) run() {
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-p.queue.added:
		case <-p.entryProgressed:
		case <-p.stateChanged:
		case <-p.lingerEnded:
		}
		p.proposeDue()
	}
}

// proposeDue proposes entries until it has to wait.
func (p *proposer) proposeDue() {
	for {
		due, lingerEnded := p.batcher.due()
		if !due {
			p.lingerEnded = lingerEnded
			return
		}
		if p.raft.State() != raft.Leader {
			p.failWaitingItems()
			return
		}
		if p.openedTerm() == nil { // a new leader must first commit the entry that opens its term
			wakeup.Signal(p.reopenTerm)
			return
		}
		if !p.mayPipeline() {
			return
		}
		p.proposeEntry()
	}
}

// failWaitingItems fails all items that have not been proposed, because this node is not the leader.
func (p *proposer) failWaitingItems() {
	p.queue.failAll(p.notLeader())
	p.batcher.failCarryOver(p.notLeader())
}

// pause stops new entries for a leadership transfer, until resume is called. Requests are still queued. Pauses can
// overlap, because Close starts its own transfer even if another is in progress.
func (p *proposer) pause() { p.pauses.Add(1) }

func (p *proposer) resume() {
	p.pauses.Add(-1)
	wakeup.Signal(p.stateChanged)
}

// idle reports whether no entry is in flight.
func (p *proposer) idle() bool { return p.inFlight.Load() == 0 }

// mayPipeline reports whether the next entry can be proposed now.
//
// An entry costs each node as much as tens of mutations, so few large entries are better than many small ones.
// While one entry is in flight, a second is therefore proposed only if it would be at least as large. A smaller
// batch waits, and grows with the mutations that arrive next.
func (p *proposer) mayPipeline() bool {
	if p.pauses.Load() > 0 {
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
	overflowed := p.batcher.hasCarryOver() // some items did not fit into the latest entry
	return overflowed || p.queue.length() >= p.lastBatchSize
}

// latestEntryIsWritten reports whether the latest entry seems to be in this node's log. raft does not report that,
// so it is inferred from the stopwatch that times raft's writes: a write has ended since the entry was proposed, and
// none is in progress.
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
	items := p.batcher.nextItems()
	items = p.rejectIfDisputed(items)
	leading := p.openedTerm()
	if leading == nil {
		finishAll(items, p.notLeader())
		return
	}
	items = rejectOtherTerms(items, leading.term)
	if len(items) == 0 {
		return
	}
	bodies := mutationBodies(items)

	// A lease runs from the stamp of its entry, but its holder counts from when it sent the request. If the
	// stamp were earlier than that, the lease could expire while the holder relies on it. So the clock must be
	// read here, after the last item was added.
	stamp := fsm.Stamp{Reading: leading.reading(p.cfg.Clock.Monotonic()), Term: leading.term, Wall: p.cfg.Clock.Wall()}
	p.lastEntryNumber++
	entry := proposedEntry{
		number:    p.lastEntryNumber,
		items:     items,
		mutations: len(bodies),
		began:     p.cfg.Clock.Monotonic(),
	}
	p.proposedAt = time.Now()
	future, err := p.applyEntry(fsm.EncodeBatch(stamp, bodies))
	if err != nil {
		finishAll(items, err)
		return
	}

	p.lastBatchSize = len(items)
	p.inFlight.Add(1)
	p.wg.Go(func() { p.completeEntry(entry, future) })
}

// proposedEntry is an entry in flight.
type proposedEntry struct {
	number    uint64
	items     []*item
	mutations int           // how many of the items are not ticks
	began     time.Duration // on cfg.Clock, to measure the commit latency
}

// completeEntry waits for the result of e, gives the callers their outcomes, and makes room for the next entry.
func (p *proposer) completeEntry(e proposedEntry, future raft.ApplyFuture) {
	defer func() {
		p.inFlight.Add(-1)
		wakeup.Signal(p.entryProgressed)
	}()
	outcome := p.awaitEntry(e.number, e.items, future)
	took := p.cfg.Clock.Monotonic() - e.began
	p.cfg.Metrics.entry(outcome, e.mutations, took)
	if outcome == entryApplied {
		p.recordCost(e.items, took)
	}
}

// rejectOtherTerms fails the items whose call is valid only in another term, and returns the rest. Only the calls
// that the wait queues create are bound to a term.
//
// Such an item is still queued if this node was deposed and reelected before run() noticed and emptied the queue.
func rejectOtherTerms(items []*item, term uint64) []*item {
	return slices.DeleteFunc(items, func(it *item) bool {
		stale := it.call.term != anyTerm && it.call.term != term
		if stale {
			it.finish(protocol.Outcome{Err: lease.ErrUnavailable})
		}
		return stale
	})
}
