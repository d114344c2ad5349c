package raftnet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A "waiter" is a client that waits in line for a held key. It does so with a series of requests, called "polls", each
// of which stays open for a limited time. This file adds polls, and ends those that do not get the key.
//
// A client sends its next poll before the previous one ends, so that it is never without one. The network may reorder
// them, so each poll states how long the client had waited when it was sent. The poll with the highest value is the
// "newest". It replaces the older ones, and gets the key. A false value cannot affect safety.
//
// To give a waiter the key, the leader proposes an acquire for its poll. That acquire is "in flight" until it has an
// outcome, and may be granted. So a poll cannot respond "held" while it has an acquire in flight. An acquire can be
// withdrawn, but only until it is in a log entry.

type pollState uint8

const (
	// pollOpen waits for the key.
	pollOpen pollState = iota
	// pollClosing has timed out or was replaced. But its acquire is in flight and may be granted, so the response waits
	// for that outcome.
	pollClosing
	// pollCompleted has its response: a grant, "held" or another error.
	pollCompleted
)

// poll is one call of [Node.Wait].
type poll struct {
	queues   *waitQueues
	waiter   *waiter
	ctx      context.Context
	mutation protocol.Mutation // the acquire
	body     []byte            // mutation, encoded for the log
	maxWait  time.Duration     // how long this poll may stay open
	waited   time.Duration     // how long the waiter had waited when the poll was sent
	inFlight int               // how many of its acquires have no outcome yet; each release of the key can add one
	// queuedItem is the item that [waitQueues.queueAcquireLocked] queued for this poll; nil if there was none.
	queuedItem *item
	state      pollState
	outcome    protocol.Outcome // set before done is closed
	done       chan struct{}
}

func (p *poll) hasAcquireInFlight() bool { return p.inFlight != 0 }

// maxPolls limits the pending polls of one waiter. There are several only if polls are reordered
// or a client reuses a request ID. The newest poll is never rejected.
const maxPolls = 16

// newestPoll returns the newest poll of w whose call has not ended, or nil if there is none.
func (w *waiter) newestPoll() *poll {
	for _, p := range w.polls {
		if p.state == pollOpen && p.ctx.Err() == nil {
			return p
		}
	}
	return nil
}

// countNewerPolls returns the number of polls of w that have waited longer than waited. w.polls is sorted newest first,
// so that is also the index at which such a poll belongs.
func (w *waiter) countNewerPolls(waited time.Duration) int {
	at := 0
	for at < len(w.polls) && w.polls[at].waited > waited {
		at++
	}
	return at
}

// addPollLocked adds p to its waiter, and replaces the polls that have waited no longer than p. Among equal values, as
// from a client that always reports 0, the last to arrive thus wins.
//
// For example, the pending polls have waited 9 s and 3 s, and p arrives late with 6 s. p replaces the 3 s poll, and
// takes over when the 9 s poll finishes. p is not rejected as outdated, because a client that reuses a request ID would
// then retry in a busy loop.
func (qs *waitQueues) addPollLocked(p *poll) {
	w := p.waiter
	at := w.countNewerPolls(p.waited)
	replaced := slices.Clone(w.polls[at:])
	w.polls = append(w.polls[:at], p)
	delete(qs.absent, w)
	for _, old := range replaced {
		qs.replaceLocked(old)
	}
}

// replaceLocked ends a poll that a newer one has replaced. The poll responds "held" now, unless it must wait for the
// outcome of its acquire.
func (qs *waitQueues) replaceLocked(old *poll) {
	// A "held" response must include the key's record. If none is cached, let the acquire run, to get one.
	if old.hasAcquireInFlight() && old.waiter.queue.hasRecord() {
		qs.withdrawLocked(old)
	}
	if old.hasAcquireInFlight() {
		old.state = pollClosing
		return
	}
	qs.respondLocked(old, qs.heldOutcomeLocked(old.waiter))
}

// respondLocked completes p. If that was the waiter's last poll, the waiter becomes "absent": it retains its position
// for another p.maxWait, to give the client time for its next poll.
func (qs *waitQueues) respondLocked(p *poll, outcome protocol.Outcome) {
	// Withdraw any queued acquire now. The proposal queue would later drop it without an outcome, and the inFlight
	// counts would never return to 0.
	qs.withdrawLocked(p)

	p.state = pollCompleted
	p.outcome = outcome
	close(p.done)
	w := p.waiter
	at := slices.Index(w.polls, p)
	if at < 0 { // a newer poll has replaced p
		return
	}
	w.polls = slices.Delete(w.polls, at, at+1)
	if len(w.polls) == 0 && w.inLine {
		qs.absent[w] = qs.now() + p.maxWait
		wakeup.Signal(qs.recheck)
	}
}

// heldOutcomeLocked returns the outcome of a poll that ends without a grant: a [*lease.HeldError] with the current
// lease and the waiter's position or, if no record of the key is cached, [lease.ErrUnavailable].
func (qs *waitQueues) heldOutcomeLocked(w *waiter) protocol.Outcome {
	q := w.queue
	if w.isDropped() || !q.hasRecord() {
		return protocol.Outcome{Err: fmt.Errorf("wait expired before the acquire was attempted: %w", lease.ErrUnavailable)}
	}
	qs.refreshLocked(q) // a session may have extended the cached lease
	held := &lease.HeldError{Record: q.record}
	if now, ok := qs.clusterNow(); ok {
		held.Remaining = q.record.RemainingAt(now)
	}
	if at, inLine := q.find(w); inLine {
		held.QueuePosition = at + 1
	}
	return protocol.Outcome{Err: held}
}

// pollExpired is called when the time of p is up. It responds "held", unless an acquire of p is in flight.
// Unlike after a cancellation, the waiter stays in line, because its client is expected to poll again.
func (qs *waitQueues) pollExpired(p *poll) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if p.state == pollCompleted {
		return
	}
	if p.hasAcquireInFlight() {
		p.state = pollClosing
		return
	}
	qs.respondLocked(p, qs.heldOutcomeLocked(p.waiter))
	qs.deleteIfDoneLocked(p.waiter)
}

// pollCanceled completes p after its call is canceled, and returns its outcome. The waiter leaves
// the line unless it has another poll.
func (qs *waitQueues) pollCanceled(p *poll, cause error) protocol.Outcome {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if p.state == pollCompleted {
		return p.outcome
	}

	qs.withdrawLocked(p)
	err := lease.ErrUnavailable // the poll has certainly had no effect
	if p.hasAcquireInFlight() {
		err = lease.ErrOutcomeUnknown
	}

	w := p.waiter
	isOnlyPoll := len(w.polls) == 1 && w.polls[0] == p
	qs.respondLocked(p, protocol.Outcome{Err: fmt.Errorf("%w: %w", err, cause)})
	if isOnlyPoll {
		qs.leaveLineLocked(w)
	}

	qs.settleLocked(w)
	return p.outcome
}

// settleLocked must be called after a poll or an acquire of w has ended.
func (qs *waitQueues) settleLocked(w *waiter) {
	qs.queueAcquireIfNeededLocked(w)
	qs.deleteIfDoneLocked(w)
}
