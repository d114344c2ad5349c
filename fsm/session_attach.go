package fsm

// This file implements the rules by which a lease joins and leaves a session.

// attach moves the lease to the session that its renewal names. That session must be the caller's, unexpired and not
// backlogged, and have a TTL for which the lease may be renewed.
func (s *step) attach() error {
	if s.mutation.Session == 0 || s.mutation.Session == s.record.Session {
		return nil
	}
	to, err := s.batch.sessions.get(s.mutation.Session)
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

// backlogged reports whether s has too many unacknowledged detachments, its backlog, to attach more leases.
// Without this limit, a client that never acknowledges could make the cluster store any number of them.
//
// The backlogs of all sessions of an identity share a capacity, the setting MaxKeys. A session is blocked once
// its own backlog is as large as the capacity that is still free. With a capacity of 100, one session is
// blocked at 50, and a second one then at 25. So one stuck session does not block the others.
func (b *batchState) backlogged(s session) bool {
	free := int64(b.meta.settings.MaxKeys) - b.sessions.backlog(s.Identity)
	return s.detachments.backlog() >= free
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
	from, err := s.batch.sessions.get(s.record.Session)
	s.record.Session = 0
	if err != nil {
		return err
	}
	if from.expiredAt(s.batch.meta.now) { // it has no more renewals that could report the key
		return nil
	}

	after := from
	after.detachments.add()
	s.batch.sessions.noteDetached(after, s.record.Key)
	return s.batch.updateSession(from, after)
}
