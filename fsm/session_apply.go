package fsm

import "github.com/leasenode/leasenode/lease"

// This file implements the session rules. Like those in apply.go, they are pure. session.go defines the
// terms: attachment, detachment, tombstone and trimming.

// session returns the session with that ID, or the zero session.
func (b *batchState) session(id lease.SessionID) (session, error) {
	if i, ok := b.sessionAt[id]; ok {
		return b.sessions[i], nil
	}
	return b.base.session(id)
}

// sessionEnd returns the expiry of a session that a record names.
func (b *batchState) sessionEnd(id lease.SessionID) (lease.Instant, error) {
	if i, ok := b.sessionAt[id]; ok {
		return b.sessions[i].Until, nil
	}
	return b.base.sessionEnd(id)
}

// expireSessions turns the sessions that the clock has passed into tombstones. It does not touch
// their leases.
func (b *batchState) expireSessions() error {
	for _, id := range b.base.dueSessions(b.meta.now) {
		before, err := b.session(id)
		if err != nil {
			return err
		}
		after := before
		after.acknowledge(after.detachments)
		if err := b.writeSession(before, after); err != nil {
			return err
		}
		b.meta.sessions--
		b.opened[after.Identity]--
		if after.Leases > 0 {
			b.expired = append(b.expired, id)
		}
	}
	return nil
}

// trimmedPerEntry is how many more rows of detachments an entry can delete than it can add. It is part
// of the entry version.
const trimmedPerEntry = 1024

// trimDetachments deletes the rows of up to limit detachments that were acknowledged before this entry.
// That spreads the cost of a large acknowledgement, or of an expiry, over many entries.
func (b *batchState) trimDetachments(limit uint64) error {
	for id := b.base.nextUntrimmed(0); id != 0 && limit > 0; id = b.base.nextUntrimmed(id) {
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

func (b *batchState) openSession(m lease.Mutation) (lease.Outcome, error) {
	switch {
	case m.TTL > b.meta.settings.TTLLimit():
		return b.ttlTooLong(m.TTL), nil
	case b.meta.restore.unfinished(): // the base epoch may not cover the IDs of the previous cluster yet
		return lease.Outcome{Err: &lease.RestoringError{}}, nil
	case m.SessionQuota > 0 && uint64(b.base.countSessions(m.Identity)+b.opened[m.Identity]) >= m.SessionQuota:
		return lease.Outcome{Err: &lease.ExhaustedError{
			Quota:    lease.QuotaSessions,
			Resource: "sessions",
			Limit:    m.SessionQuota,
		}}, nil
	case b.meta.sessions >= b.meta.settings.MaxSessions:
		return lease.Outcome{Err: &lease.ExhaustedError{Resource: "sessions", Limit: b.meta.settings.MaxSessions}}, nil
	}

	// IDs start above the base epoch, so that a restored cluster reuses none of its predecessor's.
	id := max(b.meta.lastSession, lease.SessionID(b.meta.base)) + 1
	s := session{Session: lease.Session{
		ID:       id,
		Owner:    m.Owner,
		Identity: m.Identity,
		TTL:      m.TTL,
		Until:    b.meta.now.Add(m.TTL),
	}}
	b.meta.sessions++
	b.opened[m.Identity]++
	b.meta.longestTTL = max(b.meta.longestTTL, m.TTL)
	err := b.writeSession(session{}, s)
	return s.outcome(b.meta.now), err
}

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

// outcome omits the page of detached keys, which only the leader reads; see [FSM.Detached].
func (s session) outcome(now lease.Instant) lease.Outcome {
	return lease.Outcome{Session: &lease.SessionResult{
		Session:      s.Session,
		Now:          now,
		Remaining:    s.Until.Sub(now),
		Detachments:  s.detachments,
		Acknowledged: s.acknowledged,
	}}
}

// backlogged reports whether s takes no more leases, which limits the rows of a client that never
// acknowledges. The sessions of an identity share a capacity of max-keys detachments. Each may use as
// much as remains free, so one of them leaves half for the others.
func (b *batchState) backlogged(s session) bool {
	free := int64(b.meta.settings.MaxKeys) - b.base.backlog(s.Identity) - b.backlogs[s.Identity]
	return s.backlog() >= free
}

// attach attaches the lease to the session of a renewal, if the caller may use that session and its TTL.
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

// detach makes the lease standalone. It keeps the time that the session has promised, which the
// record already includes. The session reports the key, whoever the caller is: no field of a request
// proves that it comes from the holder.
func (s *step) detach() error {
	if s.record.Session == 0 {
		return nil
	}
	from, err := s.batch.session(s.record.Session)
	s.record.Session = 0
	if err != nil || from.expiredAt(s.batch.meta.now) {
		return err
	}
	after := from
	after.detachments++
	s.batch.detached = append(s.batch.detached, row{detachmentKey(from.ID, after.detachments), []byte(s.record.Key)})
	return s.batch.writeSession(from, after)
}

// detachOnly applies [lease.OpDetach]. It does nothing unless the lease is attached to the named session.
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
