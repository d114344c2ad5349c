package raftnet

import (
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// A client waits for a held key by sending a series of requests, called polls. Suppose that a poll is canceled just as
// the key is granted to it. No client knows of this "undelivered" grant, so the leader releases it. Otherwise the key
// would be blocked for a whole TTL.
//
// But the client may retry with the same request ID, by a poll or by a "plain" acquire, which does not wait. A retry
// returns the existing grant, and the leader must never release a lease that a client has received. There are three
// cases:
//
//   - The retry comes first. It is recorded under qs.mu before it reaches the log. A poll postpones the release until
//     its outcome is known, and a plain acquire prevents the release.
//   - The release comes first. It is queued under qs.mu with priorityFirst, so the retry follows it in the log, and
//     finds the lease released.
//   - The retry goes to another leader, unknown to this node. So the release is never proposed in a later term.

// grantDelivery tracks whether the client of a waiter can know of its grant.
type grantDelivery struct {
	missed       *lease.Record // a grant whose poll had already ended, or nil
	delivered    bool          // a poll has returned a grant
	plainAcquire bool          // the client has retried with a plain acquire, which may return the grant
}

// isUndelivered reports whether there is a grant of which the client cannot know.
func (d grantDelivery) isUndelivered() bool {
	return d.missed != nil && !d.delivered && !d.plainAcquire
}

// releaseUndeliveredLocked queues the release of a grant that no call has received.
func (qs *waitQueues) releaseUndeliveredLocked(grant *lease.Record) {
	m := lease.Mutation{Op: lease.OpRelease, Key: grant.Key, Owner: grant.Owner, Epoch: grant.Epoch}
	c := newCall(qs.nodeCtx, [][]byte{fsm.EncodeMutation(m)})
	c.items[0].mutation = &m
	c.priority = priorityFirst
	c.term = qs.term
	_ = qs.proposals.add(c) // if the queue is full, the lease expires
}

// enqueue adds c to the proposal queue, after passing its items to notePlainAcquireLocked(). Calls with priorityRenewal
// skip that, because they contain no acquires.
func (qs *waitQueues) enqueue(c *call) error {
	if c.priority == priorityRenewal {
		return qs.proposals.add(c)
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for i := range c.items {
		qs.notePlainAcquireLocked(&c.items[i])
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
		qs.notePlainAcquireLocked(it)
	}
	return items
}

// notePlainAcquireLocked records a plain acquire, one that does not wait, if it has the owner and request ID of a
// waiter.
func (qs *waitQueues) notePlainAcquireLocked(it *item) {
	m := it.mutation
	plainAcquire := it.poll == nil && m != nil && m.Op == lease.OpAcquire
	if !plainAcquire || m.RequestID == "" {
		return
	}
	q := qs.keys[m.Key]
	if q == nil {
		return
	}
	if w := q.waiters[waiterName{m.Owner, m.RequestID}]; w != nil {
		w.delivery.plainAcquire = true
	}
}
