package raftnet

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the order in which a leader puts mutations into log entries.
//
// A call has an item for each of its mutations. The items wait in the proposal queue, which has a first-in, first-out
// lane for each priority and flow. A flow is one source of requests, such as a client. takeBatch picks the items of the
// next entry from the lanes.
//
// Clients that wait for a held key are in the wait queues, qs. qs.plan inserts their acquires into an entry, for
// example after a release. A "plain" acquire is one that does not wait.

func normalLane(name string) laneName  { return laneName{priority: priorityNormal, flow: name} }
func renewalLane(name string) laneName { return laneName{priority: priorityRenewal, flow: name} }

// callOf returns a call with the lane's flow and priority, and that many items of size bytes each.
func callOf(name laneName, items, size int) *call {
	c := newCall(flow.With(context.Background(), name.flow), slices.Repeat([][]byte{make([]byte, size)}, items))
	for i := range c.items {
		c.items[i].mutation = &protocol.Mutation{} // concerns no key
	}
	c.priority = name.priority
	return c
}

// nextEntry queues calls, and returns how many items of each are in the next entry.
func nextEntry(t *testing.T, calls ...*call) []int {
	t.Helper()
	q := newProposalQueue(DefaultLimits().QueueBytes)
	counts := make([]int, len(calls))
	for _, c := range calls {
		require.NoError(t, q.add(c))
	}
	for _, it := range q.takeBatch(fsm.MaxEntryBytes) {
		counts[slices.Index(calls, it.call)]++
	}
	return counts
}

// Flow a queues more than an entry can hold. All 200 items of flow b must still be in the next entry.
func TestFloodDelaysOtherFlowsByOneEntryAtMost(t *testing.T) {
	for _, flood := range []priority{priorityNormal, priorityRenewal} {
		for _, victim := range []priority{priorityNormal, priorityRenewal} {
			for _, size := range []int{20, 4000} {
				floodCall := callOf(laneName{priority: flood, flow: "a"}, 8000, size)
				victimCall := callOf(laneName{priority: victim, flow: "b"}, 200, 40)
				if got := nextEntry(t, floodCall, victimCall); got[1] != 200 {
					t.Errorf("priority %d behind priority %d of %d bytes: items per call = %v, want 200 of the second",
						victim, flood, size, got)
				}
			}
		}
	}
}

// An item that does not fit into an entry is overtaken by no smaller one of its flow, which may be for the same key.
func TestItemsOfMixedSizesKeepTheirOrder(t *testing.T) {
	for maxBytes := 100; maxBytes < 3000; maxBytes += 130 {
		q := newProposalQueue(DefaultLimits().QueueBytes)
		var items []*item
		for _, size := range []int{10, 900, 20, 1500, 1500, 10, 400, 2000, 30} {
			c := callOf(normalLane("a"), 1, size)
			require.NoError(t, q.add(c))
			items = append(items, &c.items[0])
		}

		var taken, split []*item
		for batch := q.takeBatch(maxBytes); len(batch) > 0; batch = q.takeBatch(maxBytes) {
			taken = append(taken, batch...)
		}
		for rest := items; len(rest) > 0; {
			var fitting []*item
			fitting, rest = splitAtSize(rest, maxBytes)
			split = append(split, fitting...)
		}
		require.True(t, slices.Equal(items, taken), "entries of %d bytes from the queue", maxBytes)
		require.True(t, slices.Equal(items, split), "entries of %d bytes from a carry-over", maxBytes)
	}
}

// Of the 4,096 items in an entry, renewals leave a sixteenth to normal items. Nothing overtakes priorityFirst.
func TestPriorities(t *testing.T) {
	many := func(p priority) *call { return callOf(laneName{priority: p, flow: "a"}, 5000, 20) }
	last := callOf(laneName{priority: priorityLast}, 1, 0)
	got := nextEntry(t, many(priorityNormal), many(priorityRenewal), last)
	require.Equal(t, []int{256, 3840, 0}, got, "items by priority (normal, renewal, last)")

	if got := nextEntry(t, many(priorityFirst), many(priorityNormal), many(priorityRenewal)); got[1]+got[2] != 0 {
		t.Errorf("items by priority (first, normal, renewal) = %v, want only the first", got)
	}
}

// A lane may take half of the free space, so three floods in a row get about 500, 250 and 125 calls of 1 kB.
func TestFloodLeavesSpaceInQueue(t *testing.T) {
	q := newProposalQueue(1 << 20)
	for _, name := range []laneName{normalLane("a"), renewalLane("a"), normalLane("b")} {
		added := 0
		for lease.CodeOf(q.add(callOf(name, 1, 1000))) != lease.CodeExhausted {
			added++
		}
		if added < 100 || q.size() > 1<<20 {
			t.Errorf("lane %v accepted %d calls, queue has %d bytes; want at least 100 calls and at most 1 MiB",
				name, added, q.size())
		}
	}
}

// orderOf lets a waiter of each flow join the wait queue of one key. Each claims to have waited longer than the
// previous one, and so to belong in front of it.
//
// It returns the resulting order as indexes into flows: "10" means that the second has overtaken the first.
func orderOf(t *testing.T, flows ...string) (order string) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	qs.now = func() time.Duration { return 0 }
	qs.open(1)
	for i, name := range flows {
		m := protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: strconv.Itoa(i), TTL: time.Second})
		request := protocol.Poll{Mutation: m, Wait: time.Second, Waited: time.Duration(i) * time.Minute}
		if _, err := qs.join(flow.With(t.Context(), name), request); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range qs.keys["k"].order {
		order += w.name.owner
	}
	return order
}

// A client could lie about Waited, so it cannot overtake another authenticated client. Waiter 1 passes 0, which has the
// same identity, but 2 and 3 each stay behind the other identity. Clients known only by address are trusted.
func TestWaitedOvertakesNoOtherIdentity(t *testing.T) {
	if got := orderOf(t, "a", "a", "b", "a"); got != "1023" {
		t.Errorf("queue order with identities = %s, want 1023", got)
	}
	if got := orderOf(t, flow.AddressPrefix+"1", flow.AddressPrefix+"2"); got != "10" {
		t.Errorf("queue order with addresses = %s, want 10", got)
	}
}

// A waiter has "missed" its grant if its request ended before the grant. When the leader forgets such a waiter, it
// queues a release. That release must precede a later acquire, even one of another flow, which could otherwise return
// the lease that is about to end.
func TestUndeliveredGrantIsReleasedBeforeLaterAcquires(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	w := &waiter{delivery: grantDelivery{missed: &lease.Record{Key: "k", Owner: "o", Epoch: 1}}}
	w.queue = &waitQueue{key: "k", waiters: map[waiterName]*waiter{{}: w}}
	_ = qs.proposals.add(callOf(normalLane("a"), 1, 20)) // its flow has the next turn
	qs.deleteIfDoneLocked(w)
	later := callOf(normalLane("a"), 1, 20)
	_ = qs.proposals.add(later)
	if items := qs.proposals.takeBatch(fsm.MaxEntryBytes); len(items) != 3 || items[2].call != later {
		t.Error("the acquire has overtaken the release")
	}
}

// A plain acquire is queued. Then a waiter with the same request ID appears, and misses its grant. The plain acquire
// will return that grant to the client, so forgetting the waiter must not queue a release.
func TestOvertakenAcquireKeepsItsWaitersGrant(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	plain := callOf(normalLane("a"), 1, 20)
	plain.items[0].mutation = &protocol.Mutation{Op: lease.OpAcquire, Key: "k", Owner: "o", RequestID: "r"}
	_ = qs.proposals.add(plain)
	w := &waiter{
		name:     waiterName{"o", "r"},
		delivery: grantDelivery{missed: &lease.Record{Key: "k", Owner: "o", Epoch: 1}},
	}
	w.queue = &waitQueue{key: "k", waiters: map[waiterName]*waiter{w.name: w}}
	qs.keys["k"] = w.queue
	qs.takeBatch(fsm.MaxEntryBytes)
	qs.deleteIfDoneLocked(w)
	if qs.proposals.length() != 0 {
		t.Error("a grant is released although a caller is about to learn of it")
	}
}

// The table maps the cost of one entry to the item limit of the next. The rules are:
//
//   - An entry may take 20 ms to apply, or four log writes if that is longer. So 1,000 items in 40 ms give 500.
//   - Above fullBatchItems, an entry can at most double. So 1,000 items in no time give 2,000.
//   - The limit stays between minEntryItems and maxEntryItems.
func TestEntriesShrinkWhenTheyAreSlowToApply(t *testing.T) {
	const ms = time.Millisecond
	for cost, want := range map[entryCost]int{
		{items: 10, apply: ms / 10}:                     fullBatchItems,
		{items: 80, apply: 14 * ms}:                     minEntryItems,
		{items: 1000}:                                   2000,
		{items: 4000, apply: 10 * ms}:                   maxEntryItems,
		{items: 1000, apply: 40 * ms}:                   500,
		{items: 1000, apply: time.Second}:               minEntryItems,
		{items: 4000, apply: 200 * ms, write: 100 * ms}: maxEntryItems,
	} {
		r := &replica{load: newLoadMeter(DefaultLimits())}
		p := &proposer{replica: r, timings: &timings{}, queue: newProposalQueue(1 << 20)}
		p.timings.applies.record(cost.apply)
		p.timings.writes.record(cost.write)
		p.adaptEntries(cost.items)
		require.NoError(t, p.queue.add(callOf(renewalLane("a"), 5000, 20)))
		if got := len(p.queue.takeBatch(fsm.MaxEntryBytes)); got != want {
			t.Errorf("after %+v: %d items, want %d", cost, got, want)
		}
	}
}

// A waiter's acquire is still in the proposal queue when another flow's release overtakes it, and hands the key to that
// waiter. Once the waiter's requests have ended, the wait queues must not count it any more.
func TestWaiterIsForgottenWhenItsGrantOvertakesItsQueuedItem(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	qs.now = func() time.Duration { return 0 }
	qs.clusterNow = func() (lease.Instant, bool) { return 0, true }
	qs.open(1)
	ctx, endCalls := context.WithCancel(flow.With(t.Context(), "a"))
	m := protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second, RequestID: "r"})
	// The waiter sends two requests. The items that follow the first keep the second out of the next entry.
	for range 2 {
		if _, err := qs.join(ctx, protocol.Poll{Mutation: m, Wait: time.Second}); err != nil {
			t.Fatal(err)
		}
		_ = qs.proposals.add(callOf(normalLane("a"), 2*maxEntryItems, 20))
	}
	release := callOf(normalLane("b"), 1, 20)
	release.items[0].mutation = &protocol.Mutation{Op: lease.OpRelease, Key: "k"}
	_ = qs.enqueue(release)
	// Play the state machine: only the acquire that plan inserts after the release succeeds.
	for _, it := range qs.plan(qs.takeBatch(fsm.MaxEntryBytes)) {
		if it.cause == causeRelease {
			it.finish(protocol.Outcome{})
		} else {
			it.finish(protocol.Outcome{Err: &lease.HeldError{}})
		}
	}
	endCalls()
	qs.proposals.failAll(lease.ErrUnavailable)
	if left := qs.waitersByFlow(); len(left) != 0 {
		t.Errorf("waitersByFlow() = %v, want none", left)
	}
}

// 4 MB of acquires did not fit into the previous entry, and are carried over. A new renewal must still come first in
// the next entry, and no item may be lost.
func TestRenewalsOvertakeTheAcquiresOfWaiters(t *testing.T) {
	p := &batcher{maxBytes: DefaultTuning().BatchBytes, queue: newProposalQueue(1 << 20), waits: &waitQueues{}}
	waiters := callOf(laneName{}, 1000, 4000)
	renewal := callOf(renewalLane("b"), 1, 40)
	for i := range waiters.items {
		p.carryOver = append(p.carryOver, &waiters.items[i])
	}
	_ = p.queue.add(renewal)
	items := p.nextItems()
	require.Same(t, renewal, items[0].call)
	require.Same(t, &waiters.items[0], items[1])
	require.Equal(t, 1001, len(items)+len(p.carryOver), "items taken or carried over")
}

func TestSessionRenewalOvertakesItsFlowsBacklog(t *testing.T) {
	backlog := callOf(laneName{priority: priorityRenewal}, 2*maxEntryItems, 1)
	session := callOf(laneName{priority: priorityRenewal}, 1, 1)
	session.onSession = true // such a call gets a separate lane
	require.Equal(t, 1, nextEntry(t, backlog, session)[1])
}

// OpDetach removes a key from its session, and must precede that session's renewal. So classify puts it in the lane for
// sessions, where it does not wait behind the flow's other items.
func TestDetachmentsOvertakeTheirFlowsBacklog(t *testing.T) {
	const keys = 1000
	for _, p := range []priority{priorityNormal, priorityRenewal} {
		backlog := callOf(laneName{priority: p}, 2*maxEntryItems, 1)
		detachments := callOf(laneName{}, keys, 1)
		new(Node).classify(detachments, slices.Repeat([]protocol.Mutation{{Op: protocol.OpDetach}}, keys))
		require.Equal(t, keys, nextEntry(t, backlog, detachments)[1], "behind a backlog of priority %d", p)
	}
}

// Many keys with waiters expire together: their deadline is 0, and the clock is at 1. Each check of the deadlines must
// queue items for at most expiryBatch keys.
func TestDueWaitersAreWokenInBatches(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	qs.clusterNow = func() (lease.Instant, bool) { return 1, true }
	for i := range expiryBatch + 1 {
		q := &waitQueue{key: fmt.Sprint(i)}
		qs.keys[q.key] = q
		qs.setDeadlineLocked(q, 0)
	}
	qs.checkDeadlines()
	require.Equal(t, expiryBatch, qs.proposals.length())
	require.Len(t, qs.recheck, 1, "the next batch must follow immediately")
	qs.checkDeadlines()
	require.Equal(t, expiryBatch+1, qs.proposals.length())
}

// Client "first" waits for the key. A plain acquire by "other" is carried over from a full entry, and the holder's
// release gets ahead of it. The waiter's acquire must be inserted between the two, or "other" would get the key.
// newQueueSim is in waitqueue_model_internal_test.go.
func TestReleaseThatOvertakesCarryOverServesFirstWaiter(t *testing.T) {
	w := newQueueSim(t, 2)
	first, other := w.clients[0], w.clients[1]
	w.deliver(w.send(first))
	w.propose(w.acquire(other), "")
	p := &batcher{maxBytes: 1 << 20, queue: w.proposals, waits: w.queues}
	p.carryOver = p.nextItems()[1:] // as if only the waiter's first acquire had fit into the entry

	release := callOf(laneName{priority: priorityRenewal}, 1, 1)
	release.items[0].mutation = &protocol.Mutation{Op: lease.OpRelease, Key: "k", Owner: "holder"}
	require.NoError(t, w.queues.enqueue(release))
	var owners []string
	for _, it := range p.nextItems() {
		owners = append(owners, it.mutation.Owner)
	}
	require.Equal(t, []string{"holder", first.name, other.name}, owners)
}
