package raftnet

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// call holds the mutations of one caller, which waits for their outcomes.
//
// Each mutation is an [item]. It waits in the [proposalQueue] until the [proposer] packs it into a log
// entry, and is finished when that entry is applied or fails. The items of a call can be in different
// entries.
type call struct {
	ctx      context.Context // the caller's; unpacked items are dropped when it is done
	items    []item
	outcomes []lease.Outcome
	priority priority
	term     uint64 // the only term in which the items may be proposed; 0 for any
	// sessionCost is positive if it is an operation on a session: the load that it stands for, in renewals.
	sessionCost int
	// arrived is when the call reached this node. ttl is set for renewals; see [renewalLoad].
	arrived time.Time
	ttl     time.Duration
	// lingerUntil is how long the items may wait to share an entry with others before they get
	// their own. The zero time means no waiting.
	lingerUntil time.Time
	left        atomic.Int64  // the number of items without an outcome
	done        chan struct{} // closed when all have an outcome
}

// item is one mutation of a call. An item without a body is a tick, which only commits the leader's clock.
type item struct {
	call    *call
	body    []byte
	state   atomic.Int32
	outcome *lease.Outcome // in call.outcomes; set before state is finished
	load    loadKind       // set with the outcome

	mutation *lease.Mutation // what body encodes

	// The remaining fields are for the wait queues; see [waitQueues.plan].
	to    string     // the owner that a release names as the next; empty for the first waiter
	poll  *poll      // the poll that owns this acquire and receives the outcome instead of call
	cause grantCause // why poll is tried out of the queue's order; empty if it is not
	wake  bool       // the lease of the key has ended: its first waiter is tried
}

// Item states. The transition out of waiting is atomic, and determines whether the item can reach
// the log.
const (
	waiting  int32 = iota // in the queue
	packed                // taken for an entry, so it may be applied
	dropped               // withdrawn before it was packed, so it is never applied
	finished              // its outcome is set
)

func newCall(ctx context.Context, bodies [][]byte) *call {
	c := &call{
		ctx:      ctx,
		items:    make([]item, len(bodies)),
		outcomes: make([]lease.Outcome, len(bodies)),
		done:     make(chan struct{}),
	}
	for i, body := range bodies {
		c.items[i].call = c
		c.items[i].body = body
		c.items[i].outcome = &c.outcomes[i]
	}
	c.left.Store(int64(len(bodies)))
	return c
}

// latency returns how long a call has taken, apart from lingering, if its commit ends now.
func (c *call) latency(now time.Time, commit time.Duration) time.Duration {
	total := now.Sub(c.arrived)
	if c.lingerUntil.IsZero() {
		return total
	}
	return min(total, max(now.Sub(c.lingerUntil), commit))
}

// finish sets the outcome of the item. It is called once, by the goroutine that packed or
// dropped the item.
func (it *item) finish(outcome lease.Outcome) {
	it.load = loadKindOf(it.mutation, outcome)
	if it.poll != nil {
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
func (c *call) abandon(cause error) []lease.Outcome {
	notDone := fmt.Errorf("%w: request was not proposed: %w", lease.ErrUnavailable, cause)
	unknown := fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, cause)
	outcomes := make([]lease.Outcome, len(c.items))
	for i := range c.items {
		it := &c.items[i]
		withdrawn := it.state.CompareAndSwap(waiting, dropped)
		switch {
		case withdrawn:
			outcomes[i].Err = notDone
		case it.state.Load() == finished:
			outcomes[i] = *it.outcome
		default:
			outcomes[i].Err = unknown
		}
	}
	return outcomes
}
