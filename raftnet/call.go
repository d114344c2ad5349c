package raftnet

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// call holds the mutations of one caller, which waits for their outcomes.
//
// Each mutation is an [item]. It waits in the [proposalQueue] until the [proposer] packs it into a log
// entry, and is finished when that entry is applied or fails. The items of a call can be in different
// entries.
type call struct {
	ctx       context.Context // the caller's; when it is done, items that are still queued are dropped
	items     []item
	outcomes  []protocol.Outcome
	priority  priority
	term      uint64 // the only term in which the items may be proposed, or anyTerm
	onSession bool   // it opens, renews or detaches from a session
	// arrived is when the call reached this node. ttl is the TTL of what it renews, or 0 if it renews nothing.
	// From the two, [loadMeter] judges whether a renewal is overdue.
	arrived time.Time
	ttl     time.Duration
	// lingerUntil is until when the items may wait for others to share their log entry, which saves disk writes. The
	// zero time means no waiting.
	lingerUntil time.Time
	left        atomic.Int64  // the number of items without an outcome
	done        chan struct{} // closed when all have an outcome
}

const anyTerm = 0

// item is one element of the proposal queue. Most items are a mutation of a call.
//
// The others serve the cluster clock, or the waiters: clients that wait in [waitQueues] for a held key. When such a key
// may have become free, the leader inserts an acquire on behalf of its first waiter.
type item struct {
	call     *call
	mutation *protocol.Mutation
	body     []byte       // mutation, encoded for the log
	state    atomic.Int32 // waiting, packed, dropped or finished
	kind     itemKind
	outcome  *protocol.Outcome // in call.outcomes; set before state is finished

	to string // in a release: the waiting owner who is to get the key, or "" for the first in line

	// Only an itemWaiterAcquire has the remaining fields.
	poll           *poll      // the waiter's request
	cause          grantCause // why the key may be free, if the leader has inserted the item
	replacesMarker bool       // the item was inserted in place of an itemExpiryMarker
}

type itemKind uint8

const (
	// itemMutation is a mutation whose outcome goes to its call.
	itemMutation itemKind = iota
	// itemTick has no mutation. It only causes an entry, which commits the leader's clock.
	itemTick
	// itemWaiterAcquire is the acquire of a waiter. Its outcome goes to the wait queues instead of its call, so it
	// never reaches the state finished.
	itemWaiterAcquire
	// itemExpiryMarker is a placeholder that says that the lease of mutation.Key has expired. It never reaches the log:
	// [waitQueues.plan] replaces it with the acquire of the key's first waiter.
	itemExpiryMarker
)

// Item states. The proposer may pack an item just as its caller gives up. Both try to change the state from waiting
// atomically, and the winner determines whether the item can reach the log.
const (
	waiting  int32 = iota // in the queue
	packed                // taken for an entry, so it may be applied
	dropped               // withdrawn before it was packed, so it is never applied
	finished              // its outcome is set
)

// newCall returns a call with one item for each encoded mutation.
func newCall(ctx context.Context, bodies [][]byte) *call {
	c := &call{
		ctx:      ctx,
		items:    make([]item, len(bodies)),
		outcomes: make([]protocol.Outcome, len(bodies)),
		done:     make(chan struct{}),
	}
	for i, body := range bodies {
		c.items[i].kind = itemMutation
		c.items[i].call = c
		c.items[i].body = body
		c.items[i].outcome = &c.outcomes[i]
	}
	c.left.Store(int64(len(bodies)))
	return c
}

// newTick returns a call whose only item is a tick.
func newTick(ctx context.Context) *call {
	c := newCall(ctx, [][]byte{nil})
	c.items[0].kind = itemTick
	return c
}

// newExpiryMarker returns a call whose only item is the expiry marker of key.
func newExpiryMarker(ctx context.Context, key string) *call {
	c := newCall(ctx, [][]byte{nil})
	c.items[0].kind = itemExpiryMarker
	c.items[0].mutation = &protocol.Mutation{Key: key}
	return c
}

// isTick reports whether the item has no mutation, and only causes an entry.
func (it *item) isTick() bool { return it.kind == itemTick }

// mutationBodies returns the encoded mutations of items, which omits the ticks.
func mutationBodies(items []*item) [][]byte {
	bodies := make([][]byte, 0, len(items))
	for _, it := range items {
		if !it.isTick() {
			bodies = append(bodies, it.body)
		}
	}
	return bodies
}

// finish sets the outcome of the item. It is called once, by the goroutine that packed or
// dropped the item.
func (it *item) finish(outcome protocol.Outcome) {
	if it.kind == itemWaiterAcquire {
		it.poll.queues.setOutcome(it, outcome)
		return
	}
	*it.outcome = outcome
	it.state.Store(finished)
	if left := it.call.left.Add(-1); left == 0 {
		close(it.call.done)
	}
}

// abandon returns the outcomes for a caller that stops waiting because of cause. It returns a copy,
// because packed items can still complete.
func (c *call) abandon(cause error) []protocol.Outcome {
	notProposedErr := fmt.Errorf("%w: request was not proposed: %w", lease.ErrUnavailable, cause)
	unknownErr := fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, cause)
	outcomes := make([]protocol.Outcome, len(c.items))
	for i := range c.items {
		it := &c.items[i]
		withdrawn := it.state.CompareAndSwap(waiting, dropped)
		switch {
		case withdrawn:
			outcomes[i].Err = notProposedErr
		case it.state.Load() == finished:
			outcomes[i] = *it.outcome
		default:
			outcomes[i].Err = unknownErr
		}
	}
	return outcomes
}

func finishAll(items []*item, err error) {
	for _, it := range items {
		it.finish(protocol.Outcome{Err: err})
	}
}
