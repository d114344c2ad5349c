package fsm

// This file implements the rules by which a lease joins a session ("attaches") and leaves it ("detaches").
//
// A holder assumes that renewing its session extends all the leases that it has attached. So it must learn when one has
// left, for example by an eviction. The session stores a "detachment" for each such lease, and reports it in the
// responses to its renewals until the holder acknowledges it. The unacknowledged detachments are the "backlog".

// attach moves the lease to the session that its renewal names, if any. If the session cannot take the lease, the
// renewal still succeeds, and the lease stays where it is.
func (s *step) attach() error {
	if s.mutation.Session == 0 || s.mutation.Session == s.record.Session {
		return nil
	}
	to, err := s.batch.sessions.get(s.mutation.Session)
	if err != nil {
		return err
	}
	// The session must be the caller's and unexpired, and have a TTL for which the lease may be renewed.
	if !to.usableBy(s.mutation, s.batch.meta.now) || !s.allowsTTL(to.TTL) || s.batch.backlogged(to) {
		return nil
	}

	if err := s.detach(); err != nil { // from its previous session, if it has one
		return err
	}
	s.record.Session = to.ID
	s.record.LeaseUntil = max(s.record.LeaseUntil, to.Until)
	return nil
}

// backlogged reports whether the backlog of s is too large for it to attach more leases. Without this limit, a client
// that never acknowledges could make the cluster store any number of detachments.
//
// All sessions of one identity (an authenticated client) share a capacity for their backlogs, the setting MaxKeys. A
// session is blocked once its own backlog is as large as the free capacity, so one stuck session always leaves room
// for the others. With a capacity of 100:
//
//	a first session is blocked at a backlog of 50, which leaves 50 free
//	a second session is then blocked at 25, which leaves 25 free
func (b *batchState) backlogged(s session) bool {
	free := int64(b.meta.settings.MaxKeys) - b.sessions.backlog(s.Identity)
	return s.detachments.backlog() >= free
}

// detach takes the lease out of its session, and records a detachment. The lease keeps the time that the session has
// given it, on which the holder relies: s.record.LeaseUntil was raised to the session's expiry when it was read.
//
// The detachment is recorded even for a release by the owner. Another process can send a release in the owner's
// name, so the holder does not necessarily know of it.
func (s *step) detach() error {
	if s.record.Session == 0 {
		return nil
	}
	from, err := s.batch.sessions.get(s.record.Session)
	s.record.Session = 0
	if err != nil {
		return err
	}
	if from.expiredAt(s.batch.meta.now) { // no response to a renewal could report the detachment
		return nil
	}

	after := from
	after.detachments.add()
	s.batch.sessions.noteDetached(after, s.record.Key)
	return s.batch.updateSession(from, after)
}
