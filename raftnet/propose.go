package raftnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// inFlightEntries is how many entries can be in flight at once. An entry costs each node as
// much as tens of mutations, so few large entries are better than many small ones. A second
// entry is therefore pipelined only if its batch is at least as large as the first one's; a
// smaller batch is merged with the mutations that arrive next.
const inFlightEntries = 2

// Propose commits mutations, which the caller has validated, and returns their outcomes in order.
// They may be split across entries. An error means that none was applied: this node is not the
// leader ([lease.ErrUnavailable]), it is saturated or its queue is full ([*lease.ExhaustedError]),
// or a member does not support them ([*lease.NotSupportedError]).
//
// Renewals have priority, and the callers' flows (see [flow.With]) are served round-robin.
//
// When ctx is done, mutations that are not yet in an entry are dropped. Other unfinished mutations
// get [lease.ErrOutcomeUnknown].
func (n *Node) Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	bodies := make([][]byte, len(mutations))
	for i, m := range mutations {
		if i == 0 || m.Op != mutations[i-1].Op {
			if err := n.supports(m.Op.String(), fsm.OperationVersion(m.Op)); err != nil {
				return nil, err
			}
		}
		if m.Op == lease.OpAcquire {
			if err := n.admit(ctx, m.Key); err != nil {
				return nil, err
			}
		}
		bodies[i] = fsm.EncodeMutation(m)
	}
	c := newCall(ctx, bodies)
	c.priority = priorityRenewal
	for i := range mutations {
		if c.items[i].mutation = &mutations[i]; mutations[i].Op != lease.OpRenew {
			c.priority = priorityNormal
		}
	}
	if len(mutations) > 0 {
		c.arrived, c.ttl = flow.Arrival(ctx), mutations[0].TTL
	}
	return n.propose(ctx, c)
}

// Tick commits an entry with the leader's clock and no mutation.
func (n *Node) Tick(ctx context.Context) error {
	outcomes, err := n.propose(ctx, newCall(ctx, [][]byte{nil}))
	if err != nil {
		return err
	}
	return outcomes[0].Err
}

func (n *Node) propose(ctx context.Context, c *call) ([]lease.Outcome, error) {
	if len(c.items) == 0 {
		return nil, nil
	}
	if n.raft.State() != raft.Leader {
		return nil, n.notLeader()
	}
	if err := n.waits.enqueue(c); err != nil {
		return nil, err
	}
	select {
	case <-c.done:
		return c.outcomes, nil
	case <-ctx.Done():
		return c.abandon(context.Cause(ctx)), nil
	case <-n.ctx.Done():
		return c.abandon(errors.New("this node is stopping")), nil
	}
}

func (n *Node) notLeader() error {
	return fmt.Errorf("node %q is not the leader: %w", peer.NodeName(n.cfg.ID), lease.ErrUnavailable)
}

// batchLoop packs the queued mutations into entries and proposes them.
func (n *Node) batchLoop() {
	var linger <-chan time.Time
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.queue.added:
		case <-n.entryDone:
		case <-n.leadershipChanged:
		case <-linger:
		}
		for {
			left, queued := n.queue.lingerLeft()
			if len(n.carryOver) == 0 && (!queued || left > 0) {
				linger = nil
				if queued {
					linger = time.After(left)
				}
				break
			}
			if n.raft.State() != raft.Leader {
				n.queue.failAll(n.notLeader())
				finishAll(n.carryOver, n.notLeader())
				n.carryOver = nil
				break
			}
			if n.current() == nil { // leadershipLoop opens the term and signals leadershipChanged
				wakeup.Signal(n.reopenTerm)
				break
			}
			if !n.mayPipeline() {
				break // until more is queued, an entry is done, or the pause ends
			}
			n.proposeEntry()
		}
	}
}

// mayPipeline reports whether the next entry can be proposed now; see inFlightEntries.
func (n *Node) mayPipeline() bool {
	if n.paused.Load() {
		return false
	}
	switch n.inFlight.Load() {
	case 0:
		return true
	case inFlightEntries:
		return false
	}
	switch took, ended := n.writes.last(); {
	case ended.Before(n.proposedAt): // raft could not take it yet, and the batch can still grow
		return false
	case took >= failover.SlowWrite:
		// raft commits nothing while its main loop writes. So a slow write must begin together with
		// the followers' write of the previous entry: any later, and it would delay that entry.
		return ended.After(n.proposedAt) && time.Since(ended) < took/8
	default:
		return len(n.carryOver) > 0 || n.queue.length() >= n.lastBatchSize
	}
}

// wakeAfterWrite lets batchLoop check whether it can pipeline an entry.
func (n *Node) wakeAfterWrite() {
	if n.inFlight.Load() > 0 {
		wakeup.Signal(n.entryDone)
	}
}

// proposeEntry packs one entry and passes it to raft.
func (n *Node) proposeEntry() {
	items := n.rejectIfDisputed(n.nextItems())
	l := n.current()
	if l != nil {
		items = rejectOtherTerms(items, l.term)
	}
	if len(items) == 0 || l == nil {
		finishAll(items, n.notLeader())
		return
	}
	bodies := make([][]byte, 0, len(items))
	for _, it := range items {
		if it.body != nil {
			bodies = append(bodies, it.body)
		}
	}
	// The clock is read after the last mutation was added: an earlier reading could precede
	// the sending of a request in the entry.
	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	number := n.entries.Add(1)
	began := n.cfg.Clock.Monotonic()
	n.proposedAt = time.Now()
	future, err := n.applyEntry(fsm.EncodeBatch(stamp, bodies))
	if err != nil {
		finishAll(items, err)
		return
	}
	n.lastBatchSize = len(items)
	n.inFlight.Add(1)
	n.joined.Go(func() {
		defer func() {
			n.inFlight.Add(-1)
			wakeup.Signal(n.entryDone)
		}()
		outcome := n.awaitEntry(number, items, future)
		took := n.cfg.Clock.Monotonic() - began
		n.cfg.Metrics.entry(outcome, len(bodies), took)
		if outcome == entryApplied {
			n.commits.record(took)
			cost := n.adaptEntries(len(items))
			n.load.record(items, cost.fill(), max(took, n.commits.recent().Median()))
		}
	})
}

// nextItems returns the items of the next entry. The acquires of waiters, which plan adds, can
// exceed the size of an entry: the rest goes to carryOver, for the entry after it.
func (n *Node) nextItems() []*item {
	items := n.carryOver
	if len(items) == 0 {
		items = n.waits.takeBatch(n.cfg.Tuning.BatchBytes)
		if n.waits.needPlan(items) {
			items = n.waits.plan(items, n.cfg.FSM.Get)
		}
	} else { // they can fill many entries
		items = n.queue.renewalsBefore(items, n.cfg.Tuning.BatchBytes/2)
	}
	n.carryOver = nil
	size := 0
	for i, it := range items {
		if size += len(it.body); size > n.cfg.Tuning.BatchBytes && i > 0 {
			n.carryOver = items[i:]
			return items[:i:i]
		}
	}
	return items
}

// rejectOtherTerms fails the items that are bound to another term, and returns the rest. The queue
// can outlive a term, if batchLoop does not run while this node is a follower.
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

// awaitEntry waits for the future of the numbered entry, completes its items, and returns the
// entry's outcome.
func (n *Node) awaitEntry(number uint64, items []*item, future raft.ApplyFuture) entryOutcome {
	if err := n.await(n.ctx, future); err != nil {
		err = classifyError(err, future)
		finishAll(items, err)
		if errors.Is(err, lease.ErrOutcomeUnknown) {
			return entryUnknown
		}
		return entryNotDone
	}
	switch result := n.traced(items, future.Response()).(type) {
	case []lease.Outcome:
		next := 0
		for i, it := range items {
			if it.body == nil {
				it.finish(lease.Outcome{})
				continue
			}
			if n.waits.count.Load() > 0 && !handsOver(items[i:], result[next:]) {
				n.waits.updateRecord(number, it.mutation, result[next])
			}
			it.finish(result[next])
			next++
		}
		return entryApplied
	case *fsm.TermError: // the stamp and the entry have different terms: nothing was done
		wakeup.Signal(n.reopenTerm)
		finishAll(items, fmt.Errorf("%w: %w", lease.ErrUnavailable, result))
		return entryNotDone
	default:
		finishAll(items, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, result))
		return entryUnknown
	}
}

// classifyError returns [lease.ErrUnavailable] if the entry will never be applied, and
// [lease.ErrOutcomeUnknown] otherwise. Only three of raft's errors are definite, and only if the
// entry has no index, which shows that it was never appended. After lost leadership, a storage
// error or a timeout, the entry may still commit.
func classifyError(err error, future raft.ApplyFuture) error {
	certain := errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
	if certain && future.Index() == 0 {
		return fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
	}
	return fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
}
