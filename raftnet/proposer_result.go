package raftnet

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file handles the result of a log entry that the [proposer] has passed to raft. The entry consists of
// items, each a mutation or a tick, and finishing an item gives its caller the outcome.
//
// The proposer numbers its entries, because their results can be handled out of order.

// awaitEntry waits for the future of the numbered entry, completes its items, and returns the
// entry's outcome.
func (p *proposer) awaitEntry(number uint64, items []*item, future raft.ApplyFuture) entryOutcome {
	if err := p.await(p.ctx, future); err != nil {
		err = classifyError(err, future)
		finishAll(items, err)
		if errors.Is(err, lease.ErrOutcomeUnknown) {
			return entryUnknown
		}
		return entryNotDone
	}

	response := p.reportTraces(items, future.Response())
	switch result := response.(type) {
	case []lease.Outcome:
		p.finishApplied(number, items, result)
		return entryApplied
	case *fsm.TermError: // the entry was built in one term but appended in another, so it had no effect
		wakeup.Signal(p.reopenTerm)
		finishAll(items, fmt.Errorf("%w: %w", lease.ErrUnavailable, result))
		return entryNotDone
	default:
		finishAll(items, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, result))
		return entryUnknown
	}
}

// finishApplied gives the items of the numbered entry their outcomes, and updates the records that the wait
// queues have cached. There is one outcome for each item that is not a tick.
func (p *proposer) finishApplied(number uint64, items []*item, outcomes []lease.Outcome) {
	next := 0 // the index in outcomes
	for i, it := range items {
		if it.isTick() {
			it.finish(lease.Outcome{})
			continue
		}
		// Skip a release that hands its key straight to a waiter, so that the cache never shows that key as
		// free.
		hasWaiters := p.waits.counts.total.Load() > 0
		if hasWaiters && !handsOver(items[i:], outcomes[next:]) {
			p.waits.updateRecord(number, it.mutation, outcomes[next])
		}
		it.finish(outcomes[next])
		next++
	}
}

// classifyError returns [lease.ErrUnavailable] if the entry will never be applied, and
// [lease.ErrOutcomeUnknown] otherwise. Only three of raft's errors are definite, and only if the
// entry has no index, which shows that it was never appended. After lost leadership, a storage
// error or a timeout, the entry may still commit.
func classifyError(err error, future raft.ApplyFuture) error {
	certain := errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) ||
		errors.Is(err, raft.ErrEnqueueTimeout)
	if certain && future.Index() == 0 {
		return fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
	}
	return fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
}

// recordCost uses the measurements of an applied entry to adjust the size limit of the next entries, and to update the
// load estimate, by which an overloaded leader rejects new leases. took is how long the entry took to commit.
func (p *proposer) recordCost(items []*item, took time.Duration) {
	p.timings.commits.record(took)
	cost := p.adaptEntries(len(items))
	commitLatency := max(took, p.timings.commits.recent().Median())
	p.load.record(items, cost.fill(), commitLatency)
}

// handsOver reports whether items[0] ends a lease, and items[1] grants the key to a waiter. If the key looked free
// in between, [waitQueues.run] would waste an entry on trying the next waiter.
func handsOver(items []*item, outcomes []lease.Outcome) bool {
	if len(items) < 2 {
		return false
	}
	followsRelease := items[1].cause == causeRelease || items[1].cause == causeNamed
	return followsRelease && outcomes[1].Err == nil
}
