package raftnet

import (
	"errors"

	"github.com/leasenode/leasenode/lease"
)

// This file maintains the cached record of each key with waiters. It tells them who holds the key, and until when.

// updateRecord caches the record from the outcome of m, if its key has waiters. number is the proposer's
// sequence number for the entry. Outcomes can arrive out of order, and those of an older entry are ignored.
func (qs *waitQueues) updateRecord(number uint64, m *lease.Mutation, outcome lease.Outcome) {
	record := outcome.Result.Record
	var held *lease.HeldError
	var lost *lease.LostError
	switch {
	case outcome.Err == nil:
	case errors.As(outcome.Err, &held):
		record = held.Record
	case errors.As(outcome.Err, &lost):
		record = lost.Record
	default:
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
