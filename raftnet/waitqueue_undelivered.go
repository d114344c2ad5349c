package raftnet

import (
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file releases a grant that no client has received. A client waits for a held key by sending a series of
// requests, called polls. Suppose that a poll is canceled just as the key is granted to it. If the leader kept that
// "undelivered" grant, the key would be blocked for a whole TTL.
//
// The danger is that the client retries with the same request ID, because a retry returns the existing grant:
//
//  1. The leader decides to release the undelivered grant.
//  2. The retry returns the grant, and the client starts to work.
//  3. The release is applied, and the key goes to a second owner.
//
// To rule that out, the leader queues the release, and records each retry, under the same mutex, qs.mu. A retry is
// either another poll or a "plain" acquire, which does not wait.
//
//   - If the retry comes first, a plain acquire prevents the release. A poll postpones the release until the poll's
//     outcome is known.
//   - If the release comes first, it also enters the log first, because it has the highest priority. The retry then
//     finds the lease released.
//
// A retry could also go to a later leader, without this node's knowledge. So the release is valid only in this term.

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
	m := protocol.Mutation{Op: lease.OpRelease, Key: grant.Key, Owner: grant.Owner, Epoch: grant.Epoch}
	c := newCall(qs.nodeCtx, [][]byte{fsm.EncodeMutation(m)})
	c.items[0].mutation = &m
	c.priority = priorityFirst
	c.term = qs.term
	_ = qs.proposals.add(c) // if the queue is full, the lease expires
}

// enqueue adds the call c to the queue of mutations that wait for the log. It first records any retries in c.
func (qs *waitQueues) enqueue(c *call) error {
	if c.priority == priorityRenewal { // such a call contains no acquires
		return qs.proposals.add(c)
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for i := range c.items {
		qs.notePlainAcquireLocked(&c.items[i])
	}
	return qs.proposals.add(c)
}

// takeBatch takes the mutations for the next log entry from the queue. It looks for retries again, because a plain
// acquire can be queued before the first poll with its request ID arrives. enqueue has then found no waiter.
func (qs *waitQueues) takeBatch(maxBytes int) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	items := qs.proposals.takeBatch(maxBytes)
	for _, it := range items {
		qs.notePlainAcquireLocked(it)
	}
	return items
}

// notePlainAcquireLocked checks whether the item is a plain acquire with the owner and request ID of a waiter. If so,
// it marks the waiter, whose grant is then never released as undelivered.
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
