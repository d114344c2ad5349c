package fsm

import (
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file applies the operations on sessions, and expires sessions. Like the rules in apply.go, they depend only on
// the previous state and the log entry.
//
// When a lease leaves a session, for example by an eviction, the holder must learn that the session no longer extends
// it. So the session stores a numbered notice, a "detachment", which has three stages:
//
//  1. Each response to a renewal of the session reports the detachment.
//  2. The holder acknowledges its number in a later renewal.
//  3. A later log entry deletes ("trims") it.
//
// b.meta is the cluster-wide state, such as the clock and the counters. b.sessions has the sessions with the changes of
// the current entry, and b.sessions.prior has them as they were before the entry.

// maintainSessions trims detachments and expires sessions. It runs at the start of each batch or restore step, after
// the clock has advanced. mutations is the number of mutations in the entry.
func (b *batchState) maintainSessions(mutations int) error {
	// Each mutation can add one detachment. Trimming more than that ensures that they do not pile up.
	if err := b.trimDetachments(trimmedPerEntry + uint64(mutations)); err != nil {
		return err
	}
	return b.expireSessions()
}

// expireSessions handles the sessions whose expiry the clock has reached: they no longer count toward the limits on
// sessions. It does not touch their leases. An expired session stays stored for as long as a lease or a detachment
// refers to it; see [sessionBuffer.set].
func (b *batchState) expireSessions() error {
	for _, id := range b.sessions.prior.dueSessions(b.meta.now) {
		before, err := b.sessions.get(id)
		if err != nil {
			return err
		}
		after := before
		// Only acknowledged detachments are trimmed, and the holder cannot acknowledge any in an expired session.
		after.detachments.acknowledgeAll()
		if err := b.updateSession(before, after); err != nil {
			return err
		}
		b.meta.sessions--
		b.sessions.noteExpired(after)
	}
	return nil
}

// trimmedPerEntry is the number of detachments that each entry may trim, plus one for each of its mutations.
// All nodes must trim alike, so changing it requires a new [EntryVersion].
const trimmedPerEntry = 1024

// trimDetachments discards up to limit detachments that were acknowledged before this entry; see [detachmentLog].
// The limit spreads the cost of a large acknowledgement, or of an expiry, over many entries.
func (b *batchState) trimDetachments(limit uint64) error {
	// Visit the sessions that have something to trim, in the order of their IDs. The ID 0 stands for none.
	prior := b.sessions.prior
	for id := prior.nextUntrimmed(0); id != 0 && limit > 0; id = prior.nextUntrimmed(id) {
		before, err := b.sessions.get(id)
		if err != nil {
			return err
		}
		after := before
		trimmed := after.detachments.trim(limit)
		limit -= trimmed
		if err := b.updateSession(before, after); err != nil {
			return err
		}
	}
	return nil
}

// openSession creates a session with a new ID, unless a limit or a restore forbids that.
func (b *batchState) openSession(m protocol.Mutation) (protocol.Outcome, error) {
	switch {
	case m.TTL > b.meta.settings.TTLLimit():
		return b.ttlTooLong(m.TTL), nil
	case b.meta.restore.unfinished(): // the ID below needs the base epoch, which the restore sets
		return protocol.Outcome{Err: &lease.RestoringError{}}, nil
	case m.SessionQuota > 0 && b.sessions.count(m.Identity) >= m.SessionQuota:
		return protocol.Outcome{Err: &lease.ExhaustedError{
			Quota:    lease.QuotaSessions,
			Resource: "sessions",
			Limit:    m.SessionQuota,
		}}, nil
	case b.meta.sessions >= b.meta.settings.MaxSessions:
		return protocol.Outcome{Err: &lease.ExhaustedError{Resource: "sessions", Limit: b.meta.settings.MaxSessions}}, nil
	}

	// If this cluster was restored from a backup, a holder may still use a session ID of the old cluster, and that ID
	// must not be given out again. The restore has set baseEpoch above all old epochs and session IDs.
	id := max(b.meta.lastSession, lease.SessionID(b.meta.baseEpoch)) + 1
	s := session{
		ID:       id,
		Owner:    m.Owner,
		Identity: m.Identity,
		TTL:      m.TTL,
		Until:    b.meta.now.Add(m.TTL),
	}
	b.meta.sessions++
	b.meta.longestTTL = max(b.meta.longestTTL, m.TTL)
	err := b.createSession(s)
	return s.outcome(b.meta.now), err
}

// renewSession extends a session by its TTL, and records the detachments that the holder acknowledges.
func (b *batchState) renewSession(m protocol.Mutation) (protocol.Outcome, error) {
	before, err := b.sessions.get(m.Session)
	if err != nil {
		return protocol.Outcome{}, err
	}
	if !before.usableBy(m, b.meta.now) {
		return protocol.Outcome{Err: &lease.SessionLostError{Session: m.Session}}, nil
	}
	after := before
	after.Until = b.meta.now.Add(after.TTL)
	after.detachments.acknowledge(m.Acknowledged)
	err = b.updateSession(before, after)
	return after.outcome(b.meta.now), err
}

// outcome returns the response to opening or renewing s. It has only the numbers of the detachments. The leader
// looks up their keys with [FSM.Detached], so that followers are spared that work.
func (s session) outcome(now lease.Instant) protocol.Outcome {
	return protocol.Outcome{Session: &lease.SessionResult{
		Session:      s.Session,
		Now:          now,
		Remaining:    s.Until.Sub(now),
		Detachments:  s.detachments.last,
		Acknowledged: s.detachments.acknowledged,
	}}
}

// applyDetach takes a lease out of the session that the mutation names. The leader proposes this ([protocol.OpDetach])
// when a holder has lost its permission for the key. It does nothing if the lease is not attached to that session, and
// it never adds to the key's history.
func (s step) applyDetach() (protocol.Outcome, error) {
	m, now := s.mutation, s.batch.meta.now
	from, err := s.batch.sessions.get(m.Session)
	if err != nil {
		return protocol.Outcome{}, err
	}
	if !from.usableBy(m, now) {
		return protocol.Outcome{Err: &lease.SessionLostError{Session: m.Session}}, nil
	}
	if s.record.Session != from.ID {
		return s.unchanged(s.record.RemainingAt(now)), nil
	}

	if err := s.detach(); err != nil {
		return protocol.Outcome{}, err
	}
	after := *s.before
	after.record = s.record
	result := lease.Result{Record: s.record, Now: now, Remaining: s.record.RemainingAt(now), Changed: true}
	err = s.batch.write(s.before, change{op: m.Op, after: &after})
	return protocol.Outcome{Result: result}, err
}
