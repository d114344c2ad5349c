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
	ctx      context.Context // the caller's; when it is done, items that are still queued are dropped
	items    []item
	outcomes []lease.Outcome
	priority priority
	term     uint64 // the only term in which the items may be proposed, or anyTerm
	// sessionCost is the load of an operation on a session, counted in renewals. It is 0 for other calls.
	sessionCost int
	// arrived is when the call reached this node. ttl is the TTL of what it renews, or 0 if it renews nothing.
	// From the two, [renewalLoad] judges whether a renewal is late.
	arrived time.Time
	ttl     time.Duration
	// lingerUntil is how long the items may wait to share an entry with others before they get
	// their own. The zero time means no waiting.
	lingerUntil time.Time
	left        atomic.Int64  // the number of items without an outcome
	done        chan struct{} // closed when all have an outcome
}

const anyTerm = 0

// item is one mutation of a call. An item without a body is a tick, which only commits the leader's clock.
type item struct {
	call    *call
	body    []byte         // the mutation, encoded for the log
	state   atomic.Int32   // waiting, packed, dropped or finished
	outcome *lease.Outcome // in call.outcomes; set before state is finished
	load    loadKind       // how the item counts for admission control; set with the outcome

	mutation *lease.Mutation // what body encodes

	// The remaining fields matter only for keys with waiters; see [waitQueues.plan]. A waiter is a client that waits
	// for a held key, and a [poll] is one of its requests.
	to    string     // in a release: the waiting owner who is to get the key, or "" for the first in line
	poll  *poll      // in a waiter's acquire: the poll that receives the outcome, instead of call
	cause grantCause // in a waiter's acquire that plan() has inserted: why the key may be free
	// expiryMarker is set in a placeholder for a key whose lease has expired, and replacesMarker in the first waiter's
	// acquire, which plan() puts in its place.
	expiryMarker, replacesMarker bool
}

// Item states. The transition out of waiting is atomic, and determines whether the item can reach
// the log.
const (
	waiting  int32 = iota // in the queue
	packed                // taken for an entry, so it may be applied
	dropped               // withdrawn before it was packed, so it is never applied
	finished              // its outcome is set
)

// newCall returns a call with one item for each encoded mutation. A nil body makes a tick.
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

// newTick returns a call whose only item is a tick.
func newTick(ctx context.Context) *call { return newCall(ctx, [][]byte{nil}) }

// isTick reports whether the item has no mutation, and only causes an entry.
func (it *item) isTick() bool { return it.body == nil }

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

// latency returns how long the call has taken. now is when its entry was applied, and commit is how long that entry
// took to commit.
//
// Lingering is deliberate, and must not look like overload. So the latency of a call that lingered counts only
// from lingerUntil. Its items may have found an entry before that time, and then the latency is just the duration of
// the commit.
func (c *call) latency(now time.Time, commit time.Duration) time.Duration {
	total := now.Sub(c.arrived)
	if c.lingerUntil.IsZero() {
		return total
	}
	afterLingering := max(now.Sub(c.lingerUntil), commit)
	return min(total, afterLingering)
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
	notProposedErr := fmt.Errorf("%w: request was not proposed: %w", lease.ErrUnavailable, cause)
	unknownErr := fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, cause)
	outcomes := make([]lease.Outcome, len(c.items))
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
		it.finish(lease.Outcome{Err: err})
	}
}
