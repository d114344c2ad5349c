package raftnet

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file handles the result of a log entry that the [proposer] has passed to raft. An entry consists of items. Each
// item is a client's mutation, or a "tick", which only advances the cluster clock. To finish an item is to give its
// outcome to the caller that waits for it.
//
// The proposer numbers its entries, because their results can be handled out of order.

// awaitEntry waits until raft has applied an entry or failed to, finishes the entry's items, and returns what became of
// the entry.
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
	case []protocol.Outcome:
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

// finishApplied finishes the items of an applied entry. outcomes has one element for each item that is not a tick.
//
// It also informs the wait queues, in which clients wait for held keys. They cache the record of each such key, to know
// when it becomes free.
func (p *proposer) finishApplied(number uint64, items []*item, outcomes []protocol.Outcome) {
	for i, it := range items {
		if it.isTick() {
			it.finish(protocol.Outcome{})
			continue
		}
		outcome := outcomes[0]
		outcomes = outcomes[1:]

		// If a release has handed its key straight to a waiter, report only that grant. If the key looked free in
		// between, the wait queues would waste a log entry on an acquire for the next waiter.
		hasWaiters := p.waits.counts.total.Load() > 0
		if hasWaiters && !beginsWithHandoff(items[i+1:], outcomes) {
			p.waits.updateRecord(number, it.mutation, outcome)
		}
		it.finish(outcome)
	}
}

// beginsWithHandoff reports whether the first of items has granted a waiter the key that the item before it released.
func beginsWithHandoff(items []*item, outcomes []protocol.Outcome) bool {
	if len(items) == 0 {
		return false
	}
	followsRelease := items[0].cause == causeRelease || items[0].cause == causeNamed
	return followsRelease && outcomes[0].Err == nil
}

// classifyError returns [lease.ErrUnavailable] if the entry will never be applied, and [lease.ErrOutcomeUnknown]
// otherwise. After lost leadership, a storage error or a timeout, for example, the entry may still commit.
func classifyError(err error, future raft.ApplyFuture) error {
	rejected := errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) ||
		errors.Is(err, raft.ErrEnqueueTimeout)
	if rejected && future.Index() == 0 { // an entry without an index was never appended to the log
		return fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
	}
	return fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
}

// recordCost learns from an applied entry. It adjusts the size limit of the next entries. It also updates the load,
// by which an overloaded leader rejects new leases.
func (p *proposer) recordCost(items []*item, commitTime time.Duration) {
	p.timings.commits.record(commitTime)
	p.adaptEntries(len(items))
	commitLatency := max(commitTime, p.timings.commits.recent().Median())
	p.load.recordEntry(items, commitLatency)
}
