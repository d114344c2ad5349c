package raftnet

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// waitQueues holds the per-key wait queues for one term. They exist only in the leader's memory.
// When it loses leadership they are dropped, and the waiters rejoin at the next leader.
//
// A waiter is one attempt to acquire a key, identified by its owner and request ID. Its client sends a series of polls,
// which are calls of [Node.Wait]. The queues only choose when to propose a poll's acquire. The state machine decides
// whether to grant it, as for any other acquire.
//
// For example, while A holds a key:
//
//  1. B's first poll arrives. B joins the line, and its acquire is proposed. The key is held, so the poll stays open.
//  2. B's second poll replaces the first, which returns "held". That needs no log entry.
//  3. A releases the key. [waitQueues.plan], which arranges each log entry, puts B's acquire right behind the release.
//  4. The entry is applied. B's second poll returns the grant, and B leaves the line.
type waitQueues struct {
	proposals *proposalQueue
	nodeCtx   context.Context // ends when the node stops
	metrics   *Metrics
	counts    waiterCounts
	// recheck tells [waitQueues.run] that a deadline may have moved earlier.
	recheck chan struct{}

	mu               sync.Mutex // acquired before the lock of proposals
	term             uint64     // the term that this node leads, or notLeading
	keys             map[string]*waitQueue
	absent           map[*waiter]time.Duration // waiters between two polls, and when each loses its position
	deadlines        deadlineHeap              // the queues, ordered by when their key's lease expires
	lastWaiterNumber uint64                    // the [waiter.number] that was assigned last
	// now and clusterNow read the monotonic and the cluster clock.
	now        func() time.Duration
	clusterNow func() (lease.Instant, bool)
	// readKey returns the state of a key on this node.
	readKey func(key string) (query.View, error)
}

// waitQueue holds the waiters for one key.
type waitQueue struct {
	key     string
	order   []*waiter              // the line: the waiters that have a position, the longest-waiting first
	waiters map[waiterName]*waiter // all waiters, including those that are leaving

	record lease.Record // the latest known record of the key, taken from the outcome of a log entry
	// recordEntryNumber is the proposer's number for that entry. Outcomes can be handled out of order, and an older one
	// must not replace record.
	recordEntryNumber uint64

	// These fields give the key to the first waiter when its lease expires; see waitqueue_expiry.go.
	deadline         lease.Instant // the end of the lease, or noDeadline
	scheduled        deadlineEntry // in waitQueues.deadlines
	expiryInProgress bool          // the deadline has passed, and the first waiter's acquire has no outcome yet
}

// hasRecord reports whether any record of the key is known yet.
func (q *waitQueue) hasRecord() bool { return q.record.Epoch != 0 }

// waiterName identifies a waiter among those of its key.
type waiterName struct{ owner, requestID string }

// waiter is a client that waits for a key. It joins the line, and leaves it when it is granted the key, fails or gives
// up. It is remembered after that, until its last poll has returned and its last acquire has an outcome.
type waiter struct {
	queue  *waitQueue // nil when this node is no longer the leader
	name   waiterName
	flow   string        // the client for whose limits it counts; see package flow
	since  time.Duration // when the waiter began to wait, on the monotonic clock
	number uint64        // in order of arrival; it breaks ties of since

	// inLine means that it has a position in queue.order.
	inLine bool
	// firstAcquirePlanned means that the waiter's first acquire has passed through the proposal queue. Until then,
	// [waitQueues.plan] inserts no acquire for the waiter, because an inserted acquire jumps that queue:
	//
	//  1. A client misses the response with its grant, so the leader queues a release of that lease.
	//  2. The client polls again, and becomes a new waiter.
	//  3. If its acquire overtook the release, it would return a lease that is about to end.
	firstAcquirePlanned bool
	// polls are the pending polls, the most recently sent first. A poll replaces those that were sent before it, so
	// there are several only if they arrive out of order.
	polls    []*poll
	inFlight int // how many of its acquires have no outcome yet

	granted  bool          // an acquire of the waiter has succeeded
	delivery grantDelivery // whether the client has learned of that grant
}

// isDropped reports whether the queue of w was dropped, because this node is no longer the leader.
func (w *waiter) isDropped() bool { return w.queue == nil }

// notLeading is the term of the queues while this node is not the leader.
const notLeading = 0

const noDeadline = lease.Instant(1<<63 - 1)

func newWaitQueues(nodeCtx context.Context, q *proposalQueue, m *Metrics) *waitQueues {
	return &waitQueues{
		proposals: q,
		nodeCtx:   nodeCtx,
		metrics:   m,
		recheck:   make(chan struct{}, 1),
		counts:    waiterCounts{byFlow: map[string]int{}},
		keys:      map[string]*waitQueue{},
		absent:    map[*waiter]time.Duration{},
	}
}

// open lets waiters join. It is called when this node has opened its term as the leader.
func (qs *waitQueues) open(term uint64) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.term = term
}

// close drops all queues and fails their polls with err. A poll whose acquire is already in a log entry may still be
// granted, so it waits for that outcome instead.
func (qs *waitQueues) close(err error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.term = notLeading
	for _, q := range qs.keys {
		for _, w := range q.waiters {
			qs.dropLocked(w, err)
		}
	}

	qs.keys = map[string]*waitQueue{}
	qs.absent = map[*waiter]time.Duration{}
	qs.deadlines = deadlineHeap{}
	qs.counts.reset()
}

// dropLocked detaches w from its queue, and ends its polls.
func (qs *waitQueues) dropLocked(w *waiter, err error) {
	w.inLine = false
	w.queue = nil
	for _, p := range slices.Clone(w.polls) {
		qs.withdrawLocked(p)
		if p.hasAcquireInFlight() {
			p.state = pollClosing // it completes when its acquire has an outcome
		} else {
			qs.respondLocked(p, protocol.Outcome{Err: err})
		}
	}
}

// join adds a poll. The caller must wait for it, or end it with pollExpired or pollCanceled.
func (qs *waitQueues) join(ctx context.Context, request protocol.Poll) (*poll, error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.term == notLeading {
		return nil, fmt.Errorf("this node is not the leader: %w", lease.ErrUnavailable)
	}

	w, err := qs.waiterForLocked(flow.Of(ctx), request)
	if err != nil {
		return nil, err
	}
	// This poll replaces the older ones, so only polls that were sent after it count toward the limit.
	if w.countNewerPolls(request.Waited) >= maxPolls {
		return nil, &lease.ExhaustedError{Resource: "polls of one attempt", Limit: maxPolls, Key: request.Mutation.Key}
	}

	p := &poll{
		queues:   qs,
		waiter:   w,
		ctx:      ctx,
		mutation: request.Mutation,
		body:     fsm.EncodeMutation(request.Mutation),
		maxWait:  request.Wait,
		waited:   request.Waited,
		done:     make(chan struct{}),
	}
	qs.addPollLocked(p) // replaces the older polls
	qs.queueAcquireIfNeededLocked(w)
	qs.scheduleLocked(w.queue) // sets the deadline for the expiry of the current lease
	w.parkIfIdle()
	return p, nil
}

// parkIfIdle "parks" the polls of w, unless an acquire is in flight. A parked poll is only waiting, so the API server
// no longer counts it toward the client's limit of concurrent requests.
func (w *waiter) parkIfIdle() {
	if w.inFlight == 0 {
		for _, p := range w.polls {
			flow.Park(p.ctx)
		}
	}
}

// waiterForLocked returns the waiter to which a poll belongs, and creates it if necessary. flowName names the client.
func (qs *waitQueues) waiterForLocked(flowName string, request protocol.Poll) (*waiter, error) {
	m := request.Mutation
	q := qs.keys[m.Key]
	name := waiterName{m.Owner, m.RequestID}
	if q != nil && q.waiters[name] != nil {
		w := q.waiters[name]
		leftWithoutGrant := !w.inLine && !w.granted
		if leftWithoutGrant {
			w.since = qs.waitingSince(request)
			qs.joinLineLocked(w)
		}
		return w, nil
	}

	if err := qs.checkLimitsLocked(flowName, request); err != nil {
		return nil, err
	}
	if q == nil {
		q = &waitQueue{key: m.Key, waiters: map[waiterName]*waiter{}, deadline: noDeadline}
		qs.keys[m.Key] = q
	}

	qs.lastWaiterNumber++
	w := &waiter{queue: q, name: name, flow: flowName, since: qs.waitingSince(request), number: qs.lastWaiterNumber}
	q.waiters[name] = w
	qs.counts.add(flowName)
	qs.joinLineLocked(w)
	return w, nil
}

// waitingSince returns when the client of a poll began to wait, which decides its position. The time that it has waited
// elsewhere counts, for example at a previous leader.
func (qs *waitQueues) waitingSince(request protocol.Poll) time.Duration {
	return qs.now() - request.Waited
}

// deleteIfDoneLocked deletes w if it has no position, poll or acquire left. If w was granted the key but its client
// never received the grant, the lease is released, because nobody would use it.
func (qs *waitQueues) deleteIfDoneLocked(w *waiter) {
	q := w.queue
	active := w.inLine || len(w.polls) > 0 || w.inFlight > 0
	if w.isDropped() || active {
		return
	}
	if q.waiters[w.name] != w { // deleted already
		return
	}

	delete(q.waiters, w.name)
	qs.counts.remove(w.flow)
	if w.delivery.isUndelivered() {
		qs.releaseUndeliveredLocked(w.delivery.missed)
	}
	if len(q.waiters) == 0 {
		delete(qs.keys, q.key)
		qs.setDeadlineLocked(q, noDeadline)
	}
}

// has reports whether key has waiters.
func (qs *waitQueues) has(key string) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return qs.keys[key] != nil
}
