package raftnet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// queueSim lets the tests in waitqueue_internal_test.go drive a leader's wait queue for one key through any order of
// events. It has the real wait queues and the real queue of proposals. It simulates the clients, the network, the log,
// the state machine and the clock, step by step on one goroutine.
//
// A client waits for the key by sending overlapping requests, its "polls". All polls of one wait have the same request
// ID, and form an "attempt". For example, client c gets the free key like this:
//
//	call := w.send(c)           // its poll is in transit
//	w.deliver(call)             // the leader queues an acquire
//	w.appendEntry()             // the acquire is in an entry in flight
//	w.commit()                  // the state machine grants the key
//	w.finishEntry(w.entries[0]) // the poll returns, and c.holding is 1
//
// Most steps end with collect (waitqueue_internal_test.go), which gives the clients their responses, and checks them.
type queueSim struct {
	t rapid.TB

	// The code under test.
	queues    *waitQueues
	proposals *proposalQueue

	// The simulated world.
	now       time.Duration // real time
	lastEntry uint64        // the number of the latest log entry
	entries   []*simEntry   // in flight, in log order
	state     simState
	clients   []*simClient
	calls     []*simPoll // all polls that were ever sent
	attempts  int        // how many have begun, which makes request IDs unique

	// For the check that no client relies on a lease after its end.
	leases []simLease               // what the clients rely on
	ended  map[uint64]time.Duration // by epoch, the latest time at which that lease can have ended

	// For the check that the leader releases a grant of which no client can know.
	known   map[uint64]bool // the epochs that a client knows of, or may know of
	claimed map[string]bool // the request IDs that were also sent in an acquire that does not wait

	// For the check of the order of grants.
	grants []string // owners, in the order of epochs
}

const (
	simTTL  = 40 * time.Millisecond
	simWait = 10 * time.Millisecond
)

// simEntry is a log entry whose outcomes the queues have not learned yet.
type simEntry struct {
	number    uint64
	items     []*item       // its mutations
	stamp     lease.Instant // the cluster clock when it was appended
	at        time.Duration // the real time of the stamp
	outcomes  []protocol.Outcome
	committed bool // if so, it has its outcomes
}

// simState is the state of the only key.
type simState struct {
	record  lease.Record
	id      string          // the request ID of the latest grant
	granted map[string]bool // request IDs of all grants
}

// simClient waits for the key, holds it, releases it, and waits again.
type simClient struct {
	name    string
	id      string        // request ID of the current attempt
	began   time.Duration // when that attempt began
	holding uint64        // the epoch of the lease that it holds in its own view, 0 if none
}

// simPoll is a poll of a client.
type simPoll struct {
	client   *simClient
	id       string // the request ID of its attempt
	sent     time.Duration
	waited   time.Duration // how long its attempt had lasted when it was sent
	end      time.Duration // when it times out; set when it arrives
	ctx      context.Context
	cancel   context.CancelFunc
	joined   *poll // the leader's side; nil until it arrives
	timedOut bool
	replaced bool // another poll of its attempt has arrived that was not sent earlier
	seen     bool // collect has handled its response
}

// inTransit reports whether the poll can still arrive at the leader.
func (call *simPoll) inTransit() bool { return call.joined == nil && call.ctx.Err() == nil }

// atLeader reports whether the poll has arrived, and its client has not seen a response.
func (call *simPoll) atLeader() bool { return call.joined != nil && !call.seen }

// simLease is a lease as its client sees it, measured from when the poll was sent.
type simLease struct {
	epoch uint64
	until time.Duration
}

func newQueueSim(t rapid.TB, clients int) *queueSim {
	w := &queueSim{
		t:         t,
		proposals: newProposalQueue(DefaultLimits().QueueBytes),
		ended:     map[uint64]time.Duration{},
		known:     map[uint64]bool{},
		claimed:   map[string]bool{},
	}
	w.state.granted = map[string]bool{}
	w.queues = newWaitQueues(context.Background(), w.proposals, nil)
	w.queues.metrics = quietMetrics()
	w.queues.now = func() time.Duration { return w.now }
	w.queues.clusterNow = func() (lease.Instant, bool) { return w.clusterNow(), true }
	w.queues.readKey = func(string) (query.View, error) {
		return query.View{Record: w.state.record, Now: w.clusterNow()}, nil
	}
	w.queues.open(1)
	for i := range clients {
		w.clients = append(w.clients, &simClient{name: string(rune('a' + i))})
		w.newAttempt(w.clients[i])
	}
	return w
}

func (w *queueSim) clusterNow() lease.Instant { return lease.Instant(time.Hour + w.now) }

// newAttempt starts another acquire, with a new request ID.
func (w *queueSim) newAttempt(c *simClient) {
	w.attempts++
	c.id = fmt.Sprint(c.name, w.attempts)
	c.began = w.now
	c.holding = 0
}

func (w *queueSim) acquire(c *simClient) protocol.Mutation {
	return protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: c.name, TTL: simTTL, RequestID: c.id})
}

// send creates a poll, which is in transit until deliver is called. The leader orders an attempt's polls by waited, so
// that time is rounded to 2 ms, which also produces ties.
func (w *queueSim) send(c *simClient) *simPoll {
	call := &simPoll{client: c, id: c.id, sent: w.now, waited: (w.now - c.began).Truncate(2 * time.Millisecond)}
	call.ctx, call.cancel = context.WithCancel(context.Background())
	w.calls = append(w.calls, call)
	return call
}

// deliver makes a poll arrive at the leader.
func (w *queueSim) deliver(call *simPoll) {
	m := protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: call.client.name, TTL: simTTL, RequestID: call.id})
	p, err := w.queues.join(call.ctx, protocol.Poll{Mutation: m, Wait: simWait, Waited: call.waited})
	if err != nil {
		w.t.Fatalf("join: %v", err)
	}
	call.joined = p
	call.end = w.now + simWait
	// This poll replaces the earlier polls of its attempt. Only a replaced poll may return "held" before its timeout.
	for _, o := range w.calls {
		sameAttempt := o != call && o.id == call.id
		if sameAttempt && o.joined != nil && o.waited <= call.waited {
			o.replaced = true
		}
	}
	w.collect()
}

// leave cancels a poll that has arrived, and tells the leader so.
func (w *queueSim) leave(call *simPoll) {
	call.cancel()
	w.queues.pollCanceled(call.joined, context.Canceled)
	w.collect()
}

// advance advances the time. Polls can time out.
func (w *queueSim) advance(d time.Duration) {
	for ; d > 0; d -= time.Millisecond {
		w.now += time.Millisecond
		for _, call := range w.calls {
			if call.joined != nil && !call.timedOut && w.now >= call.end {
				call.timedOut = true
				w.queues.pollExpired(call.joined)
			}
		}
		w.queues.checkDeadlines()
	}
	w.collect()
}

// propose queues a mutation as [Node.Propose] does, or [Node.ReleaseTo] if to is not empty.
func (w *queueSim) propose(m protocol.Mutation, to string) {
	c := newCall(context.Background(), [][]byte{fsm.EncodeMutation(m)})
	c.items[0].mutation = &m
	c.items[0].to = to
	if err := w.queues.enqueue(c); err != nil {
		w.t.Fatalf("propose: %v", err)
	}
	if m.Op == lease.OpAcquire {
		w.claimed[m.RequestID] = true
	}
}

// release releases the lease of c.
func (w *queueSim) release(c *simClient, to string) {
	w.propose(protocol.MutationOf(lease.ReleaseRequest{Key: "k", Owner: c.name, Epoch: c.holding}), to)
	w.leases = slices.DeleteFunc(w.leases, func(b simLease) bool { return b.epoch == c.holding })
	w.newAttempt(c)
}

// appendEntry batches the queued mutations into a log entry, as the leader does. plan inserts the acquires of waiters,
// for example after a release. It must not insert one for a canceled poll.
func (w *queueSim) appendEntry() {
	items := w.queues.takeBatch(fsm.MaxEntryBytes)
	if w.queues.needPlan(items) {
		items = w.queues.plan(items)
	}
	for _, it := range items {
		insertedByPlan := it.cause != ""
		if insertedByPlan && it.poll.ctx.Err() != nil {
			w.t.Fatalf("%s was proposed after its call ended", it.mutation.RequestID)
		}
	}
	if len(items) > 0 {
		w.lastEntry++
		w.entries = append(w.entries, &simEntry{number: w.lastEntry, items: items, stamp: w.clusterNow(), at: w.now})
	}
	w.collect()
}

// commit applies the first entry that is not applied yet.
func (w *queueSim) commit() {
	for _, e := range w.entries {
		if e.committed {
			continue
		}
		for _, it := range e.items {
			e.outcomes = append(e.outcomes, w.apply(it.mutation, e))
		}
		e.committed = true
		return
	}
}

// finishEntry delivers the outcomes of an entry. Entries may finish in any order.
func (w *queueSim) finishEntry(e *simEntry) {
	w.entries = slices.DeleteFunc(w.entries, func(o *simEntry) bool { return o == e })
	for i, it := range e.items {
		if !e.committed {
			it.finish(protocol.Outcome{Err: lease.ErrOutcomeUnknown})
			continue
		}
		w.queues.updateRecord(e.number, it.mutation, e.outcomes[i])
		it.finish(e.outcomes[i])
	}
	w.collect()
}

// apply models the state machine for acquires and releases.
func (w *queueSim) apply(m *protocol.Mutation, e *simEntry) protocol.Outcome {
	state := &w.state
	expired := state.record.ExpiredAt(e.stamp)
	result := lease.Result{Record: state.record, Now: e.stamp, Remaining: state.record.RemainingAt(e.stamp)}

	if m.Op == lease.OpRelease {
		switch {
		case state.record.Owner != m.Owner || state.record.Epoch != m.Epoch:
			return protocol.Outcome{Err: &lease.LostError{Record: state.record, Remaining: result.Remaining}}
		case expired: // nothing is left to release
			return protocol.Outcome{Result: result}
		}
		w.end(state.record.Epoch, e.at)
		state.record.LeaseUntil = e.stamp
		return protocol.Outcome{Result: lease.Result{Record: state.record, Now: e.stamp, Changed: true}}
	}

	// m is an acquire.
	repeatsLatestGrant := m.RequestID != "" && m.RequestID == state.id
	switch {
	case repeatsLatestGrant && !expired: // a retry, which changes nothing
		return protocol.Outcome{Result: result}
	case state.granted[m.RequestID]: // the retry of an acquire whose lease has ended
		return protocol.Outcome{Err: &lease.LostError{Record: state.record, Remaining: result.Remaining}}
	case !expired:
		return protocol.Outcome{Err: &lease.HeldError{Record: state.record, Remaining: result.Remaining}}
	}
	w.end(state.record.Epoch, e.at)
	state.record = lease.Record{Key: "k", Owner: m.Owner, Epoch: state.record.Epoch + 1, LeaseUntil: e.stamp.Add(m.TTL)}
	state.id = m.RequestID
	// An acquire without a request ID can never be recognized as a retry.
	state.granted[state.id] = state.id != ""
	w.grants = append(w.grants, m.Owner)
	return protocol.Outcome{Result: lease.Result{Record: state.record, Now: e.stamp, Remaining: m.TTL, Changed: true}}
}

// end records when the lease of an epoch ended, if it had not ended before.
func (w *queueSim) end(epoch uint64, at time.Duration) {
	if _, before := w.ended[epoch]; !before {
		w.ended[epoch] = at
	}
}

// changeTerm makes the leader lose its leadership and regain it. Before that, the given number of entries in flight
// commit. The leader learns none of the outcomes, so it reports all entries in flight as unknown.
func (w *queueSim) changeTerm(committed int) {
	for range committed {
		w.commit()
	}
	w.queues.close(lease.ErrUnavailable)
	w.proposals.failAll(lease.ErrUnavailable)
	for _, e := range slices.Clone(w.entries) {
		for i := range e.outcomes {
			e.outcomes[i] = protocol.Outcome{Err: lease.ErrOutcomeUnknown}
		}
		w.finishEntry(e)
	}
	// The queues were dropped, so the leader can no longer be expected to release an undelivered grant.
	w.known[w.state.record.Epoch] = true
	w.queues.open(1)
	w.collect()
}
