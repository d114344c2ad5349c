package raftnet

import (
	"errors"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Clients can wait for a key in a queue on the leader. Each queue caches the key's record, so that it knows who holds
// the key, and when the lease expires. This file keeps that cache current.

// updateRecord caches the record in the outcome of m, if the key has a queue. number counts the log entries that this
// node has proposed. Outcomes can arrive out of order, so an outcome is ignored if the cache is from a later entry.
func (qs *waitQueues) updateRecord(number uint64, m *protocol.Mutation, outcome protocol.Outcome) {
	record := outcome.Result.Record
	var held *lease.HeldError
	var lost *lease.LostError
	switch {
	case outcome.Err == nil: // the record is in the result
	case errors.As(outcome.Err, &held):
		record = held.Record
	case errors.As(outcome.Err, &lost):
		record = lost.Record
	default: // other errors have no record
		return
	}

	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.keys[m.Key]
	if q == nil || number < q.recordEntryNumber {
		return
	}
	if m.Op == lease.OpRenew && outcome.Err == nil {
		// The result of a renewal omits the lease's attributes, so they have to come from the cached record.
		if record.Epoch != q.record.Epoch {
			return // this lease is not cached yet; the outcome of an acquire will bring its full record
		}
		record.Attributes = q.record.Attributes
	}

	q.record = record
	q.recordEntryNumber = number
	qs.scheduleLocked(q)
}

// refreshLocked rereads the end of the lease from the state machine, if the lease is attached to a session. Renewing
// a session extends its leases without naming their keys, so updateRecord does not learn of that.
func (qs *waitQueues) refreshLocked(q *waitQueue) {
	if q.record.Session == 0 { // a standalone lease
		return
	}
	if view, err := qs.readKey(q.key); err == nil && view.Record.Epoch == q.record.Epoch {
		q.record.LeaseUntil = view.Record.LeaseUntil
		qs.scheduleLocked(q)
	}
}
