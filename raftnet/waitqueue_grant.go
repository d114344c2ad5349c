package raftnet

import "github.com/leasenode/leasenode/lease"

// This file hands keys to their waiters. Before the proposer encodes an entry, it passes the items to plan(), which
// inserts the acquires of waiters among them. A release and the next grant thus commit together. When the entry is
// applied, waitqueue_outcome.go delivers the results.
//
// To "try" a waiter means to insert its acquire. That needs no certainty: if the key turns out to be held, the
// state machine rejects the acquire, and the waiter keeps waiting.
//
// qs.keys has a queue for each key with waiters. A waiter stays in it by sending one request after another, each a
// [poll]. The [item] of a waiter's acquire points to its poll; any other acquire is "plain".

// grantCause is the trigger of a waiter's acquire, as a metric label.
type grantCause string

const (
	causeRelease grantCause = "release"
	causeExpiry  grantCause = "expiry"
	causeNamed   grantCause = "named"
)

// enqueue adds c to the proposal queue, after passing its items to notePlainAcquire(). Calls with priorityRenewal skip
// that, because they contain no acquires.
func (qs *waitQueues) enqueue(c *call) error {
	if c.priority == priorityRenewal {
		return qs.proposals.add(c)
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for i := range c.items {
		qs.notePlainAcquire(&c.items[i])
	}
	return qs.proposals.add(c)
}

// takeBatch takes the items of the next entry from the proposal queue. It notes the plain acquires again,
// because the matching waiter may have joined only after they were queued.
func (qs *waitQueues) takeBatch(maxBytes int) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	items := qs.proposals.takeBatch(maxBytes)
	for _, it := range items {
		qs.notePlainAcquire(it)
	}
	return items
}

// notePlainAcquire handles a plain acquire that has the owner and request ID of a waiter.
//
// If a waiter's poll is canceled just as it is granted the key, the leader normally releases the lease, because
// no client knows of it. But the plain acquire counts as a retry, and gives the client that same lease after all. So
// the flag w.plainAcquire forbids the release.
func (qs *waitQueues) notePlainAcquire(it *item) {
	m := it.mutation
	plainAcquire := it.poll == nil && m != nil && m.Op == lease.OpAcquire
	if !plainAcquire || m.RequestID == "" {
		return
	}
	q := qs.keys[m.Key]
	if q == nil {
		return
	}
	if w := q.waiters[attemptName{m.Owner, m.RequestID}]; w != nil {
		w.plainAcquire = true
	}
}

// needPlan reports whether items must go through plan(): there are waiters, a release names
// the next owner, or a lease with waiters has ended.
func (qs *waitQueues) needPlan(items []*item) bool {
	if qs.count.Load() > 0 {
		return true
	}
	for _, it := range items {
		if it.to != "" || it.wake {
			return true
		}
	}
	return false
}

// plan returns packed items with the acquires of waiters added. The first waiter of a key is
// tried directly after each release of the key, and before the first acquire by another caller.
//
// For example, if A holds a key, and B and C wait for it in that order:
//
//	item                planned
//	release by A        release by A, acquire by B
//	release by A to C   release by A, acquire by C
//	acquire by D        acquire by B, acquire by D   (if the lease has expired, D must not overtake B)
//	wake                acquire by B                 (a wake is a placeholder, queued at the expiry)
func (qs *waitQueues) plan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	const expectedWaiters = 8
	planned := make([]*item, 0, len(items)+expectedWaiters)
	tried := map[string]bool{} // keys whose first waiter is tried in this plan

	for _, it := range items {
		m := it.mutation
		if m == nil { // a tick
			planned = append(planned, it)
			continue
		}

		q := qs.keys[m.Key] // nil if the key has no waiters
		switch {
		case it.wake:
			planned = qs.planWake(planned, q, tried)
		case m.Op == lease.OpRetire && q != nil:
			it.finish(lease.Outcome{Err: &lease.InUseError{Key: m.Key, Problem: "it has waiters"}})
		case it.poll != nil && it.poll.completed:
			// The poll has returned already, so drop its acquire. Nobody sees this error.
			qs.setOutcomeLocked(it, lease.Outcome{Err: lease.ErrUnavailable})
		case m.Op == lease.OpAcquire && q != nil:
			planned = qs.planAcquire(planned, it, q, tried)
		case m.Op == lease.OpRelease && it.to != "":
			planned = qs.planNamedRelease(planned, it, q, tried)
		case freesKey(m):
			planned = qs.planRelease(planned, it, q, tried)
		default:
			planned = append(planned, it)
		}
	}
	return planned
}

// freesKey reports whether m ends a lease immediately, if it succeeds.
func freesKey(m *lease.Mutation) bool {
	switch m.Op {
	case lease.OpRelease:
		return m.Keep == 0 // Keep delays the release
	case lease.OpEvict:
		return m.Mode == lease.EvictNow
	default:
		return false
	}
}

// planWake appends the acquire of the first waiter of q, now that the lease on its key has expired. q may be nil.
func (qs *waitQueues) planWake(planned []*item, q *waitQueue, tried map[string]bool) []*item {
	if q == nil {
		return planned
	}
	if !tried[q.key] {
		if first := q.firstPoll(anyOwner); first != nil {
			acquire := qs.newAcquire(first, causeExpiry)
			acquire.wake = true // its outcome clears q.waking
			tried[q.key] = true
			return append(planned, acquire)
		}
	}

	// No waiter has a poll, or this plan already tries the first one. Drop the wake, and let the queue
	// watch for the expiry again.
	q.waking = false
	qs.schedule(q)
	return planned
}

// planAcquire appends an acquire. The first waiter goes ahead of it, in case the lease has just expired.
func (qs *waitQueues) planAcquire(planned []*item, acquire *item, q *waitQueue, tried map[string]bool) []*item {
	if acquire.poll != nil {
		acquire.poll.waiter.proposed = true // from now on, firstPoll considers this waiter
	}
	if !tried[q.key] {
		if first := q.firstPoll(anyOwner); first != nil && !acquire.belongsTo(first.waiter) {
			planned = append(planned, qs.newAcquire(first, causeExpiry))
		}
		tried[q.key] = true
	}
	return append(planned, acquire)
}

// planRelease appends a release or an eviction, followed by the acquire of the first waiter. q may be nil.
func (qs *waitQueues) planRelease(planned []*item, release *item, q *waitQueue, tried map[string]bool) []*item {
	planned = append(planned, release)
	if q == nil {
		return planned
	}
	if first := q.firstPoll(anyOwner); first != nil {
		planned = append(planned, qs.newAcquire(first, causeRelease))
	}
	tried[q.key] = true
	return planned
}

// planNamedRelease appends a release that names the next owner, followed by that owner's acquire. It fails
// the release if that owner is not waiting. q may be nil.
func (qs *waitQueues) planNamedRelease(planned []*item, release *item, q *waitQueue, tried map[string]bool) []*item {
	m := release.mutation
	if !qs.isLatestGrant(m) { // only the current owner can name the next one
		return qs.planRelease(planned, release, q, tried)
	}

	var next *poll
	if q != nil {
		next = q.firstPoll(release.to)
	}
	if next == nil {
		release.finish(lease.Outcome{Err: &lease.NotWaitingError{Key: m.Key, Owner: release.to}})
		return planned
	}

	acquire := qs.newAcquire(next, causeNamed)
	tried[q.key] = true
	return append(planned, release, acquire)
}

// belongsTo reports whether the item is the acquire of a poll of w.
func (it *item) belongsTo(w *waiter) bool { return it.poll != nil && it.poll.waiter == w }

// replan takes the place of plan() for items that were left over because the previous entry was full.
//
// The proposer puts new renewals ahead of those leftovers, and the renewal of a session can bring releases
// with it. A leftover acquire would then find its key free, and overtake the waiters. So replan inserts the
// first waiter, B:
//
//	items     release by A, acquire by D
//	planned   release by A, acquire by B, acquire by D
//
// Unlike plan(), it adds nothing after a release that no acquire follows. Otherwise the leftovers could
// grow with every entry, and never be used up.
func (qs *waitQueues) replan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	planned := make([]*item, 0, len(items))
	released := map[string]bool{}
	for _, it := range items {
		switch m := it.mutation; {
		case m == nil || qs.keys[m.Key] == nil: // a tick, or a key without waiters
		case m.Op == lease.OpRelease:
			released[m.Key] = true
		case m.Op == lease.OpAcquire && released[m.Key]:
			delete(released, m.Key)
			// An acquire overtakes nobody if plan() has inserted it (it has a cause), or if it is the first
			// waiter's.
			if p := qs.keys[m.Key].firstPoll(anyOwner); p != nil && it.cause == "" && !it.belongsTo(p.waiter) {
				planned = append(planned, qs.newAcquire(p, causeRelease))
			}
		}
		planned = append(planned, it)
	}
	return planned
}

// isLatestGrant reports whether m matches the owner and epoch of the current lease in the local
// state. Otherwise m is a retry or is late, and the log decides its outcome.
func (qs *waitQueues) isLatestGrant(m *lease.Mutation) bool {
	view, err := qs.readKey(m.Key)
	if err != nil {
		return true // the state machine checks the release in any case
	}
	return view.Record.Owner == m.Owner && view.Record.Epoch == m.Epoch && !view.Record.ExpiredAt(view.Now)
}

// newAcquire returns a packed item with the acquire of p.
func (qs *waitQueues) newAcquire(p *poll, cause grantCause) *item {
	it := &item{call: newCall(qs.nodeCtx, nil), body: p.body, mutation: &p.mutation, poll: p, cause: cause}
	it.state.Store(packed)
	p.inFlight++
	p.waiter.inFlight++
	return it
}
