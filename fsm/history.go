package fsm

import (
	"slices"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file maintains the history that each [stored] record carries. Renewals are kept in a list of their own,
// with its own limit, so that frequent renewals do not displace the other operations. For example:
//
//	log index   10        11     12     13        20        21
//	history     acquire                 release   acquire
//	renewals              renew  renew                      renew
//
// history always begins with a "grant", an operation that starts an epoch. A renewal stores only its session and its
// [moment], which is its position in the log and its time. Records are immutable, so a change returns a new version.

// withOperation returns a copy of s with o added to its history, and with record as its lease. o is not a renewal. s is
// nil for a new key. Only the newest HistoryGrants epochs are kept.
func (s *stored) withOperation(record lease.Record, o operation, settings Settings) *stored {
	next := &stored{}
	if s != nil {
		*next = *s
	}

	next.record = record
	next.history = slices.Concat(next.history, []operation{o})
	if o.op != lease.OpAcquire {
		return next
	}

	next.requestID = o.requestID
	next.ttl = record.LeaseUntil.Sub(o.at)
	// Drop the oldest epoch by cutting the history just before its second grant.
	for countGrants(next.history) > settings.HistoryGrants {
		secondGrant := 1 + slices.IndexFunc(next.history[1:], operation.grants)
		next.history = next.history[secondGrant:]
	}

	// Drop the renewals of the epochs that were just dropped.
	for len(next.renewals) > 0 && next.renewals[0].position.Before(next.history[0].position) {
		next.renewals = next.renewals[1:]
	}
	return next
}

// withRenewal returns a copy of s with a renewal at m added, and with record as its lease. Only the newest
// HistoryRenewals renewals are kept.
//
// The append below can write to the array that s uses too. That is safe because the result replaces s, so
// nothing else will append to the renewals of s.
func (s *stored) withRenewal(record lease.Record, m moment, settings Settings) *stored {
	next := *s
	next.record = record
	next.ttl = record.LeaseUntil.Sub(m.at)
	next.renewals = append(next.renewals, renewal{m, record.Session})
	excess := max(0, len(next.renewals)-int(settings.HistoryRenewals))
	next.renewals = next.renewals[excess:]
	return &next
}

// operations yields the history merged with the renewals, in log order.
func (s *stored) operations(yield func(operation) bool) {
	renewals := s.renewals
	for i, o := range s.history {
		if !yield(o) {
			return
		}

		// The renewals up to the next operation have the epoch and the owner of o.
		isLast := i == len(s.history)-1
		for len(renewals) > 0 && (isLast || renewals[0].position.Before(s.history[i+1].position)) {
			r := renewals[0]
			if !yield(operation{op: lease.OpRenew, moment: r.moment, session: r.session, epoch: o.epoch, owner: o.owner}) {
				return
			}
			renewals = renewals[1:]
		}
	}
}

// inOrder reports whether the positions of all operations ascend, and their times never descend.
func (s *stored) inOrder() bool {
	var previous moment
	for o := range s.operations {
		if !previous.position.Before(o.position) || o.at < previous.at {
			return false
		}
		previous = o.moment
	}
	return true
}

// latest returns the last operation.
func (s *stored) latest() (last operation) {
	for o := range s.operations {
		last = o
	}
	return last
}

// underwent reports whether op, such as a release or an eviction, has happened in the current epoch.
func (s *stored) underwent(op lease.Op) bool {
	return slices.ContainsFunc(s.history, func(o operation) bool { return o.op == op && o.epoch == s.record.Epoch })
}

// isKnownRequest reports whether the history has a grant to owner for requestID.
func (s *stored) isKnownRequest(owner, requestID string) bool {
	for _, o := range s.history {
		if o.op == lease.OpAcquire && o.owner == owner && o.requestID == requestID {
			return true
		}
	}
	return false
}

// at returns the operation at position, if the history still has it.
func (s *stored) at(position query.OpPosition) (operation, bool) {
	for o := range s.operations {
		if o.position == position {
			return o, true
		}
	}
	return operation{}, false
}

// entryOf returns o as a history entry of key.
func (o operation) entryOf(key string) lease.HistoryEntry {
	return lease.HistoryEntry{
		Index:   o.position.Index,
		Op:      o.op,
		Key:     key,
		Owner:   o.owner,
		Epoch:   o.epoch,
		Session: o.session,
		By:      o.by,
		At:      o.at,
		Wall:    wallTime(o.wall),
	}
}

// countGrants returns the number of epochs that history has.
func countGrants(history []operation) uint64 {
	var n uint64
	for _, o := range history {
		if o.grants() {
			n++
		}
	}
	return n
}
