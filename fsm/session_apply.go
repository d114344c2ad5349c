package fsm

import "github.com/leasenode/leasenode/lease"

// This file implements the session rules. Like those in apply.go, they are pure. A [batchState] holds the
// changes of the entry that is being applied, and reads everything else from b.prior, the state before it. A
// [step] is one mutation of a key, and s.record is its working copy of the lease.
//
// A holder assumes that renewing its session extends all the leases that it has attached. So it must learn when
// one has left the session, for example by an eviction. Such a detachment goes through three stages:
//
//   - The session gives it the next number, and stores the key in a row. Responses to renewals report that key.
//   - A later renewal acknowledges the number. Until then, the detachment is in the session's "backlog".
//   - A later entry deletes ("trims") the row.

// session returns the session with that ID, or the zero session.
func (b *batchState) session(id lease.SessionID) (session, error) {
	if i, ok := b.sessionAt[id]; ok {
		return b.sessions[i], nil
	}
	return b.prior.session(id)
}

// sessionEnd returns the expiry of a session that a record names.
func (b *batchState) sessionEnd(id lease.SessionID) (lease.Instant, error) {
	if i, ok := b.sessionAt[id]; ok {
		return b.sessions[i].Until, nil
	}
	return b.prior.sessionEnd(id)
}

// expireSessions turns the sessions that the clock has passed into tombstones: expired sessions that are kept while
// something still refers to them. It does not touch their leases.
func (b *batchState) expireSessions() error {
	for _, id := range b.prior.dueSessions(b.meta.now) {
		before, err := b.session(id)
		if err != nil {
			return err
		}
		after := before
		after.acknowledge(after.detachments) // for the holder: only acknowledged rows get trimmed
		if err := b.writeSession(before, after); err != nil {
			return err
		}
		b.meta.sessions--
		b.sessionDelta[after.Identity]--
		if after.Leases > 0 {
			b.expired = append(b.expired, id) // so that watchers are notified of its leases
		}
	}
	return nil
}

// trimmedPerEntry is the number of rows that each entry may trim, in addition to one for each of its mutations.
// All nodes must trim alike, so changing it requires a new [EntryVersion].
const trimmedPerEntry = 1024

// trimDetachments deletes the rows of up to limit detachments that were acknowledged before this entry.
// That spreads the cost of a large acknowledgement, or of an expiry, over many entries.
func (b *batchState) trimDetachments(limit uint64) error {
	for id := b.prior.nextUntrimmed(0); id != 0 && limit > 0; id = b.prior.nextUntrimmed(id) {
		before, err := b.session(id)
		if err != nil {
			return err
		}
		after := before
		after.trimmed = min(before.acknowledged, before.trimmed+limit)
		limit -= after.trimmed - before.trimmed
		if err := b.writeSession(before, after); err != nil {
			return err
		}
	}
	return nil
}

// openSession creates a session with a new ID, unless a limit or a restore forbids that.
func (b *batchState) openSession(m lease.Mutation) (lease.Outcome, error) {
	switch {
	case m.TTL > b.meta.settings.TTLLimit():
		return b.ttlTooLong(m.TTL), nil
	case b.meta.restore.unfinished(): // the ID below needs the base epoch, which the restore sets
		return lease.Outcome{Err: &lease.RestoringError{}}, nil
	case m.SessionQuota > 0 && uint64(b.prior.countSessions(m.Identity)+b.sessionDelta[m.Identity]) >= m.SessionQuota:
		return lease.Outcome{Err: &lease.ExhaustedError{
			Quota:    lease.QuotaSessions,
			Resource: "sessions",
			Limit:    m.SessionQuota,
		}}, nil
	case b.meta.sessions >= b.meta.settings.MaxSessions:
		return lease.Outcome{Err: &lease.ExhaustedError{Resource: "sessions", Limit: b.meta.settings.MaxSessions}}, nil
	}

	// A holder may still use a session ID of the cluster that this one was restored from. The restore has set
	// the base epoch above all those IDs, so new ones start there.
	id := max(b.meta.lastSession, lease.SessionID(b.meta.baseEpoch)) + 1
	s := session{Session: lease.Session{
		ID:       id,
		Owner:    m.Owner,
		Identity: m.Identity,
		TTL:      m.TTL,
		Until:    b.meta.now.Add(m.TTL),
	}}
	b.meta.sessions++
	b.sessionDelta[m.Identity]++
	b.meta.longestTTL = max(b.meta.longestTTL, m.TTL)
	err := b.writeSession(session{}, s)
	return s.outcome(b.meta.now), err
}

// renewSession extends a session by its TTL, and records the detachments that the holder acknowledges.
func (b *batchState) renewSession(m lease.Mutation) (lease.Outcome, error) {
	before, err := b.session(m.Session)
	if err != nil {
		return lease.Outcome{}, err
	}
	if !before.usableBy(m, b.meta.now) {
		return lease.Outcome{Err: &lease.SessionLostError{Session: m.Session}}, nil
	}
	after := before
	after.Until = b.meta.now.Add(after.TTL)
	after.acknowledge(m.Acknowledged)
	err = b.writeSession(before, after)
	return after.outcome(b.meta.now), err
}

// outcome returns the response to opening or renewing s. It has only the numbers of the detachments. The leader
// looks up their keys with [FSM.Detached], so that followers are spared that work.
func (s session) outcome(now lease.Instant) lease.Outcome {
	return lease.Outcome{Session: &lease.SessionResult{
		Session:      s.Session,
		Now:          now,
		Remaining:    s.Until.Sub(now),
		Detachments:  s.detachments,
		Acknowledged: s.acknowledged,
	}}
}

// backlogged reports whether the backlog of s is too long to attach more leases. Without this limit, a client
// that never acknowledges could create any number of rows.
//
// The backlogs of all sessions of an identity share a capacity, the setting MaxKeys. A session is blocked once
// its own backlog is as large as the capacity that is still free. With a capacity of 100, one session is
// blocked at 50, and a second one then at 25. So one stuck session does not block the others.
func (b *batchState) backlogged(s session) bool {
	free := int64(b.meta.settings.MaxKeys) - b.prior.backlog(s.Identity) - b.backlogDelta[s.Identity]
	return s.backlog() >= free
}

// attach moves the lease to the session that its renewal names. That session must be the caller's, unexpired and not
// backlogged, and have a TTL for which the lease may be renewed.
func (s *step) attach() error {
	if s.mutation.Session == 0 || s.mutation.Session == s.record.Session {
		return nil
	}
	to, err := s.batch.session(s.mutation.Session)
	if err != nil {
		return err
	}
	if !to.usableBy(s.mutation, s.batch.meta.now) || !s.allowsTTL(to.TTL) || s.batch.backlogged(to) {
		return nil // the renewal still succeeds
	}

	if err := s.detach(); err != nil {
		return err
	}
	s.record.Session = to.ID
	s.record.LeaseUntil = max(s.record.LeaseUntil, to.Until)
	return nil
}

// detach makes the lease standalone. Its expiry does not change: s.record was extended to the session's expiry
// when it was read, and the holder relies on that time.
//
// The detachment is recorded even for a release by the owner. Another process can send a release in the owner's
// name, so the holder does not necessarily know of it.
func (s *step) detach() error {
	if s.record.Session == 0 {
		return nil
	}
	from, err := s.batch.session(s.record.Session)
	s.record.Session = 0
	if err != nil {
		return err
	}
	if from.expiredAt(s.batch.meta.now) { // it has no more renewals that could report the key
		return nil
	}

	after := from
	after.detachments++
	s.batch.detached = append(s.batch.detached, row{detachmentKey(from.ID, after.detachments), []byte(s.record.Key)})
	return s.batch.writeSession(from, after)
}

// detachOnly applies [lease.OpDetach], which the leader proposes when a holder has lost its permission for a
// key. It does nothing unless the lease is attached to the named session, and adds nothing to the key's
// history.
func (s step) detachOnly() (lease.Outcome, error) {
	m, now := s.mutation, s.batch.meta.now
	from, err := s.batch.session(m.Session)
	if err != nil {
		return lease.Outcome{}, err
	}
	if !from.usableBy(m, now) {
		return lease.Outcome{Err: &lease.SessionLostError{Session: m.Session}}, nil
	}
	if s.record.Session != from.ID {
		return s.unchanged(s.record.RemainingAt(now)), nil
	}

	if err := s.detach(); err != nil {
		return lease.Outcome{}, err
	}
	after := *s.before
	after.record = s.record
	result := lease.Result{Record: s.record, Now: now, Remaining: s.record.RemainingAt(now), Changed: true}
	err = s.batch.write(s.before, change{op: m.Op, after: &after})
	return lease.Outcome{Result: result}, err
}
