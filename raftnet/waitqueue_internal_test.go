package raftnet

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// These tests check the leader's queue of clients that wait for a held key. They run the real queue in a queueSim
// (waitqueue_model_internal_test.go), which simulates the clients, the network and the log, one step at a time.
//
// A client waits by sending short, overlapping acquire requests, its "polls". All polls of one wait have the same
// request ID, and form an "attempt". A poll that gets the key goes through these steps:
//
//	call := w.send(c)  the poll is in transit
//	w.deliver(call)    it has reached the leader, whose side of it is call.joined
//	w.appendEntry()    its acquire is in a log entry
//	w.commit()         the state machine applies that entry
//	w.finishEntry(e)   the queue learns the outcome, and the poll returns
//
// At any point, call.cancel() cancels the poll. The leader handles that only at w.leave(call).

func quietMetrics() *Metrics { return NewMetrics(prometheus.NewRegistry()) }

// collect gives the clients the responses that the leader has ready, and checks the invariants. Most steps end with it.
func (w *queueSim) collect() {
	for _, call := range w.calls {
		if !call.atLeader() || call.joined.state != pollCompleted {
			continue
		}
		call.seen = true
		outcome := call.joined.outcome
		var held *lease.HeldError
		var lost *lease.LostError
		switch {
		case outcome.Err == nil:
			w.receiveGrant(call, outcome.Result)
		case errors.As(outcome.Err, &held):
			// A poll may say "still held" only if it has timed out, or a newer poll keeps the client's place.
			if !call.timedOut && !call.replaced {
				w.t.Fatalf("the poll of %s that was sent at %v returned its position, though it is the newest",
					call.id, call.sent)
			}
		case errors.As(outcome.Err, &lost) && call.client.id == call.id && call.client.holding == 0:
			// The attempt's grant has ended before the client received it, so its request ID is used up.
			w.newAttempt(call.client)
		}
	}
	w.checkLeases()
	w.checkPollsAreQueued()
}

// receiveGrant makes the client of call the holder, unless it has canceled that poll or begun another attempt.
func (w *queueSim) receiveGrant(call *simPoll, result lease.Result) {
	epoch := result.Record.Epoch
	w.known[epoch] = true
	c := call.client
	if result.Record.Owner != c.name {
		w.t.Fatalf("%s received epoch %d of %s", c.name, epoch, result.Record.Owner)
	}
	if c.id != call.id || call.ctx.Err() != nil {
		return
	}
	c.holding = epoch
	w.leases = append(w.leases, simLease{epoch: epoch, until: call.sent + result.Remaining})
}

// checkLeases fails if a client relies on a lease that has ended.
func (w *queueSim) checkLeases() {
	for _, held := range w.leases {
		if end, over := w.ended[held.epoch]; over && end < held.until {
			w.t.Fatalf("epoch %d ended at %v, but its holder relies on it until %v", held.epoch, end, held.until)
		}
	}
}

// checkPollsAreQueued checks every poll that still awaits its response. The leader must not have lost track of it, and
// must not take an older poll of the same attempt for the newest.
func (w *queueSim) checkPollsAreQueued() {
	for _, call := range w.calls {
		ended := call.timedOut || call.replaced || call.ctx.Err() != nil
		if !call.atLeader() || ended {
			continue
		}
		waiter := call.joined.waiter // the leader's record of the attempt
		if waiter.queue == nil && call.joined.inFlight > 0 {
			continue // the leadership ended, and the entry's outcome will complete it
		}
		// An open poll needs a way to get a response: a position in the line, or an acquire in flight.
		canGetResponse := waiter.inLine || waiter.inFlight != 0
		if waiter.queue == nil || waiter.newestPoll() == nil || !canGetResponse {
			w.t.Fatalf("the poll of %s that was sent at %v is in no queue", call.id, call.sent)
		}
		if newest := waiter.newestPoll(); newest.waited < call.waited {
			w.t.Fatalf("a poll of %s that waited %v goes before one that waited %v",
				call.id, newest.waited, call.waited)
		}
	}
}

// finishAll appends, commits and finishes log entries until the leader has nothing more to propose.
func (w *queueSim) finishAll() {
	for range 1000 {
		for range w.entries {
			w.commit()
		}
		for _, e := range slices.Clone(w.entries) {
			w.finishEntry(e)
		}
		w.appendEntry()
		if len(w.entries) == 0 {
			return
		}
	}
	w.t.Fatal("proposal queue never drained")
}

// simSteps names the cases of step. A name that is listed several times is drawn more often.
var simSteps = []string{
	"send", "send", "send", "send",
	"deliver", "deliver", "deliver", "deliver", "deliver",
	"advance",
	"appendEntry", "appendEntry", "appendEntry",
	"commit", "commit",
	"finishEntry", "finishEntry",
	"release", "release", "releaseTo",
	"leave", "cancel", "lose", "giveUp",
	"acquireWithoutWait", "acquireByOther", "changeTerm",
}

// step does one random step.
func (w *queueSim) step(t *rapid.T) {
	c := rapid.SampledFrom(w.clients).Draw(t, "who")
	switch rapid.SampledFrom(simSteps).Draw(t, "step") {
	case "send":
		if c.holding == 0 {
			w.send(c)
		}
	case "deliver":
		if call := w.pickPoll(t, (*simPoll).inTransit); call != nil {
			w.deliver(call)
		}
	case "advance":
		w.advance(time.Duration(rapid.IntRange(1, 6).Draw(t, "ms")) * time.Millisecond)
	case "appendEntry":
		if len(w.entries) < inFlightEntries {
			w.appendEntry()
		}
	case "commit":
		w.commit()
	case "finishEntry": // committed entries can finish in any order
		committed := slices.DeleteFunc(slices.Clone(w.entries), func(e *simEntry) bool { return !e.committed })
		if len(committed) > 0 {
			w.finishEntry(rapid.SampledFrom(committed).Draw(t, "entry"))
		}
	case "release":
		if c.holding > 0 {
			w.release(c, "")
		}
	case "releaseTo": // the holder names its successor
		if c.holding > 0 {
			w.release(c, rapid.SampledFrom(w.clients).Draw(t, "to").name)
		}
	case "leave": // a poll is canceled, and the leader notices it immediately
		if call := w.pickPoll(t, (*simPoll).atLeader); call != nil {
			w.leave(call)
		}
	case "cancel": // a poll is canceled, and the leader does not notice it yet
		if call := w.pickPoll(t, (*simPoll).atLeader); call != nil {
			call.cancel()
		}
	case "lose": // the network loses a poll
		if call := w.pickPoll(t, (*simPoll).inTransit); call != nil {
			call.cancel()
		}
	case "giveUp":
		w.giveUp(c)
	case "acquireWithoutWait": // with the request ID of the client's attempt
		w.propose(w.acquire(c), "")
	case "acquireByOther": // an owner that is not in the queue
		w.propose(protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "plain", TTL: simTTL}), "")
	case "changeTerm": // an election, before which some entries commit
		w.changeTerm(rapid.IntRange(0, len(w.entries)).Draw(t, "committed"))
	}
}

// pickPoll draws one of the matching polls, or returns nil if there is none.
func (w *queueSim) pickPoll(t *rapid.T, matches func(*simPoll) bool) *simPoll {
	var candidates []*simPoll
	for _, call := range w.calls {
		if matches(call) {
			candidates = append(candidates, call)
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	return rapid.SampledFrom(candidates).Draw(t, "poll")
}

// giveUp cancels all polls of the client's current attempt.
func (w *queueSim) giveUp(c *simClient) {
	for _, call := range w.calls {
		if call.id == c.id {
			call.cancel()
		}
	}
	if c.holding == 0 {
		w.newAttempt(c)
	}
}

// Three clients take 20 to 120 random steps, during which [queueSim.collect] checks the invariants. Then all clients
// cancel their polls. The leader must release a grant that no client has received, and forget all waiters. Finally,
// the queue must still work: every client waits again, and gets the key.
func TestWaitQueuesWithPollsInAnyOrder(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newQueueSim(rt, 3)
		for range rapid.IntRange(20, 120).Draw(rt, "steps") {
			w.step(rt)
		}

		for _, call := range w.calls { // all calls end
			call.cancel()
			if call.joined != nil {
				w.leave(call)
			}
		}
		w.finishAll()
		w.checkUnknownGrantIsReleased()
		w.advance(simWait) // waiters without a poll lose their position
		require.Empty(rt, w.queues.keys, "keys with a queue")
		require.Zero(rt, w.queues.counts.total.Load(), "waiters")
		require.Empty(rt, w.queues.absent, "absent waiters")

		w.grantToAll(rt)
	})
}

// checkUnknownGrantIsReleased fails if the key is held for a client that cannot have learned of the grant.
func (w *queueSim) checkUnknownGrantIsReleased() {
	record, requestID := w.state.record, w.state.id
	heldForClient := !record.ExpiredAt(w.clusterNow()) && requestID != ""
	// A client can have learned of the grant from a poll, or from an acquire without a wait that had its request ID.
	mayBeKnown := w.known[record.Epoch] || w.claimed[requestID]
	if heldForClient && !mayBeKnown {
		w.t.Fatalf("no client knows of epoch %d of %s, and it was not released", record.Epoch, requestID)
	}
}

// grantToAll makes all clients wait for the key, and fails unless each gets it. A client releases the key as soon as it
// has it. w.grants then has the order of the grants.
func (w *queueSim) grantToAll(t *rapid.T) {
	// An unrelated owner tries to take the key. The clients begin their attempts 5 ms apart, which fixes their order.
	w.propose(protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "plain", TTL: simTTL}), "")
	for _, c := range w.clients {
		w.newAttempt(c)
		w.advance(5 * time.Millisecond) // longer than a poll takes to arrive
		w.finishAll()
	}
	w.grants = nil

	// In each round, every waiting client sends two polls, and all polls arrive shuffled. One round has an election.
	electionRound := rapid.IntRange(0, 5).Draw(t, "change")
	waiting := slices.Clone(w.clients)
	for round := range 200 {
		if round == electionRound {
			w.changeTerm(0)
		}
		var polls []*simPoll
		for range 2 {
			for _, c := range waiting {
				polls = append(polls, w.send(c))
			}
			w.advance(time.Millisecond)
		}
		for _, call := range rapid.Permutation(polls).Draw(t, "arrival") {
			w.deliver(call)
		}
		w.finishAll()
		w.advance(2 * time.Millisecond)
		w.finishAll()
		for _, c := range slices.Clone(waiting) {
			if c.holding > 0 {
				waiting = slices.DeleteFunc(waiting, func(o *simClient) bool { return o == c })
				w.release(c, "")
			}
		}
		if len(waiting) == 0 {
			break
		}
	}
	if len(waiting) > 0 {
		w.t.Fatalf("%d clients never got the key, want 0; grants: %q", len(waiting), w.grants)
	}
}

// A client has two polls, and cancels each while its acquire is in flight, so neither delivers the grant. The leader
// sees the polls time out (advance) before it handles their cancellation (leave). It must still release the grant.
func TestGrantIsReleasedWhenLastPollExpires(t *testing.T) {
	w := newQueueSim(t, 1)
	a := w.clients[0]
	first := w.send(a)
	second := w.send(a)
	w.deliver(first)
	w.appendEntry()
	w.deliver(second)
	first.cancel() // the leader does not notice it yet
	w.commit()
	w.finishEntry(w.entries[0]) // the leader now proposes an acquire for the second poll too
	w.appendEntry()
	second.cancel()
	w.commit()
	w.finishEntry(w.entries[0])
	w.advance(simWait)
	w.leave(first)
	w.leave(second)
	w.finishAll()
	require.EqualValues(t, 1, w.state.record.Epoch)
	require.True(t, w.state.record.ExpiredAt(w.clusterNow()), "the grant must be released")
	require.Zero(t, w.queues.counts.total.Load(), "waiters")
}

// Keys are granted by how long an attempt has waited, also if its polls arrive in any order and
// the leader changes.
func TestWaitQueuesKeepTheOrder(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newQueueSim(rt, 4)
		w.grantToAll(rt)
		if got := strings.Join(w.grants, ""); got != "abcd" {
			rt.Fatalf("grant order = %s, want abcd", got)
		}
	})
}
