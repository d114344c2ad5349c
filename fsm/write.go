package fsm

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file is a safety net. The rules in apply.go and session_apply.go decide how a request changes a record or a
// session. Every such change then passes through this file, which checks the invariants independently. Only a bug in
// the rules can violate an invariant. The state machine then stops with an [*InvariantError], instead of storing the
// change.
//
// The most important invariant is that no epoch of a key repeats, even if the key is "retired", which deletes its
// record. So the state has a "base epoch", above which every new key starts. For example, retiring a key at epoch 7
// raises the base epoch to at least 7. If the key is acquired again, it gets epoch 8 or higher.

// operation returns the history item that records op on the lease r. The ordinal is the position of op within the
// current log entry.
func (b *batchState) operation(op lease.Op, ordinal uint32, r lease.Record) operation {
	at := moment{position: query.OpPosition{Index: b.meta.index, Ordinal: ordinal}, at: b.meta.now, wall: b.wall}
	return operation{op: op, moment: at, epoch: r.Epoch, owner: r.Owner}
}

// write is the only function that changes a record. It checks the change, and updates the counts that depend on it.
// before is nil if the key is new, and c.after is nil if the key is retired.
func (b *batchState) write(before *stored, c change) error {
	c.before = before
	if err := b.meta.checkChange(c); err != nil {
		return err
	}
	if err := b.leaveSession(c); err != nil {
		return err
	}
	inSession, err := b.joinSession(c)
	if err != nil {
		return err
	}
	c.inSession = inSession

	b.meta.countChange(c)
	b.changedRecords[c.key()] = c.after
	b.counts.update(c) // the keys under each prefix, for quotas
	b.changes = append(b.changes, c)
	return nil
}

// countChange updates the number of keys, and the highest expiry so far.
func (m *meta) countChange(c change) {
	if c.before == nil {
		m.keys++
	}
	if c.after == nil {
		m.keys--
	} else {
		m.latestEnd = max(m.latestEnd, c.after.record.LeaseUntil)
	}
}

// checkChange returns an [*InvariantError] if c is forbidden.
func (m meta) checkChange(c change) error {
	switch {
	case c.after == nil:
		return m.checkRemoval(c)
	case c.before != nil && c.before.record.Key != c.after.record.Key:
		return c.broken("record would overwrite key %q", c.before.record.Key)
	case c.op == lease.OpRestore:
		return m.checkRestored(c)
	case c.before == nil:
		return m.checkFirstGrant(c)
	default:
		return c.checkFollows(c.before.record)
	}
}

// checkRestored checks a record that is restored from a backup. The key must be new, and have exactly the base epoch.
// There is no old record to pass to checkFollows, so a blank record with the same epoch and owner stands in.
func (m meta) checkRestored(c change) error {
	record := c.after.record
	if c.before != nil || record.Epoch != m.baseEpoch {
		return c.broken("restore would set epoch %d, but the base epoch is %d", record.Epoch, m.baseEpoch)
	}
	return c.checkFollows(lease.Record{Epoch: record.Epoch, Owner: record.Owner})
}

// checkFirstGrant checks the record of a new key, whose epoch must be the base epoch plus one.
func (m meta) checkFirstGrant(c change) error {
	if epoch := c.after.record.Epoch; epoch != m.baseEpoch+1 {
		return c.broken("epoch would change from %d to %d", m.baseEpoch, epoch)
	}
	return c.checkFollows(lease.Record{Epoch: m.baseEpoch})
}

// checkFollows checks that the new record of c is a valid successor of old.
func (c change) checkFollows(old lease.Record) error {
	record := c.after.record
	sameEpoch := record.Epoch == old.Epoch
	validEpochStep := sameEpoch || record.Epoch == old.Epoch+1
	// The floor is the epoch up to which the key's data counts as erased. It never decreases, or exceeds the epoch.
	validFloor := record.ForgottenAtEpoch >= old.ForgottenAtEpoch && record.ForgottenAtEpoch <= record.Epoch
	// An evicted lease must run out: it stays evicted, and its expiry does not increase.
	undoesEviction := old.Evicted && (!record.Evicted || record.LeaseUntil > old.LeaseUntil)
	mayShorten := c.op == lease.OpRelease || c.op == lease.OpEvict

	switch {
	case !validEpochStep || record.Epoch == 0:
		return c.broken("epoch would change from %d to %d", old.Epoch, record.Epoch)
	case !validFloor:
		return c.broken("forgotten floor would change from %d to %d at epoch %d",
			old.ForgottenAtEpoch, record.ForgottenAtEpoch, record.Epoch)
	case sameEpoch && record.Owner != old.Owner:
		return c.broken("owner would change from %q to %q within epoch %d", old.Owner, record.Owner, record.Epoch)
	case sameEpoch && undoesEviction:
		return c.broken("evicted lease of epoch %d would be extended or reinstated", record.Epoch)
	case record.LeaseUntil < old.LeaseUntil && !mayShorten:
		return c.broken("expiry would decrease from %d to %d on %v", old.LeaseUntil, record.LeaseUntil, c.op)
	}
	return nil
}

// checkRemoval checks a change that deletes a record. The operation must be a retire, the lease must have expired, and
// the base epoch must have been raised to at least the record's epoch.
func (m meta) checkRemoval(c change) error {
	switch {
	case c.before == nil:
		return &InvariantError{Problem: "nonexistent record would be removed"}
	case c.op != lease.OpRetire || !c.before.record.ExpiredAt(m.now) || c.before.record.Epoch > m.baseEpoch:
		return &InvariantError{Key: c.before.record.Key, Problem: "record would be removed without a valid retire"}
	}
	return nil
}

// leaveSession removes the lease from the count of its old session, if c takes it out of one.
func (b *batchState) leaveSession(c change) error {
	from := c.before.session() // 0 if the lease was in no session
	if from == 0 || from == c.after.session() {
		return nil
	}
	s, err := b.sessions.get(from)
	if err != nil {
		return err
	}
	// While the session lasts, so does its lease: the key can be neither retired nor granted again.
	epochEnds := c.after == nil || c.after.record.Epoch != c.before.record.Epoch
	if s.Leases == 0 || (epochEnds && !s.expiredAt(b.meta.now)) {
		return s.broken("would lose key %q on %v", c.key(), c.op)
	}
	s.Leases--
	b.sessions.put(s)
	return nil
}

// joinSession checks a change after which the lease is attached to a session, and counts the lease if it is new to that
// session. It reports whether the lease is now in an unexpired session.
func (b *batchState) joinSession(c change) (inSession bool, err error) {
	to := c.after.session()
	if to == 0 {
		return false, nil
	}
	s, err := b.sessions.get(to)
	if err != nil {
		return false, err
	}

	// Only a renewal by the session's owner attaches a lease, or keeps it attached. Every other operation takes the
	// lease out of its session. No lease can join a session that has expired.
	joins := to != c.before.session()
	expired := s.expiredAt(b.meta.now)
	renewedByOwner := c.op == lease.OpRenew && !c.after.record.Evicted && c.after.record.Owner == s.Owner
	if !renewedByOwner || (joins && expired) {
		return false, s.broken("would have key %q after %v", c.key(), c.op)
	}
	if joins {
		s.Leases++
		b.sessions.put(s)
	}
	return !expired, nil
}

// createSession is the only function that adds a session. It rejects a used ID with an [*InvariantError].
func (b *batchState) createSession(s session) error {
	// The base epoch also applies to session IDs. If this cluster was restored from a backup, the original cluster may
	// have used any ID up to that number.
	if s.ID <= b.meta.lastSession || uint64(s.ID) <= b.meta.baseEpoch {
		return s.broken("would reuse an ID")
	}
	b.meta.lastSession = s.ID
	b.meta.latestEnd = max(b.meta.latestEnd, s.Until)
	b.sessions.add(s)
	return nil
}

// updateSession is the only function with which the rules change a session. It rejects forbidden changes with an
// [*InvariantError]. For example, a detachment must be kept until the holder has acknowledged it.
func (b *batchState) updateSession(before, after session) error {
	switch {
	case before.ID == 0: // the session does not exist
		return after.broken("would reuse an ID")
	case !differsOnlyInExpiry(before.Session, after.Session) || !before.detachments.canBecome(after.detachments):
		return after.broken("would change more than its expiry, or lose detachments")
	case after.Until < before.Until:
		return after.broken("would expire earlier")
	case after.Until > before.Until && before.Until <= b.meta.now:
		return after.broken("would resume") // it has already expired
	}

	b.meta.latestEnd = max(b.meta.latestEnd, after.Until)
	b.sessions.replace(before, after)
	return nil
}

func differsOnlyInExpiry(a, b lease.Session) bool {
	a.Until = b.Until
	return a == b
}

// broken returns an [*InvariantError] about the key of c.
func (c change) broken(format string, args ...any) error {
	return &InvariantError{Key: c.key(), Problem: fmt.Sprintf(format, args...)}
}

// broken returns an [*InvariantError] about s.
func (s session) broken(format string, args ...any) error {
	return &InvariantError{Problem: fmt.Sprintf("session %d ", s.ID) + fmt.Sprintf(format, args...)}
}
