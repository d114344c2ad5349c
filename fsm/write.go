package fsm

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file enforces the invariants of records and sessions, independently of the rules in apply.go and
// session_apply.go. No request can violate them unless those rules have a bug. If one does, the state machine
// stops instead of storing the change.
//
// A [change] c is the effect of one operation on a record. c.before is nil for a new key, and c.after is nil if the key
// is "retired", which deletes its record. Accepted changes are collected in the [batchState] of the entry that is being
// applied. Session ID 0 means no session.
//
// New keys start above the "base epoch", which is at least the epoch of every retired key. A "detachment" is a numbered
// notice to a holder that a lease has left its session.

// operation returns the history item that records op on the lease r. The ordinal is the position of op within the
// current log entry.
func (b *batchState) operation(op lease.Op, ordinal uint32, r lease.Record) operation {
	at := moment{position: query.OpPosition{Index: b.meta.index, Ordinal: ordinal}, at: b.meta.now, wall: b.wall}
	return operation{op: op, moment: at, epoch: r.Epoch, owner: r.Owner}
}

// write is the only function that changes a record. It rejects forbidden changes with an
// [*InvariantError].
func (b *batchState) write(before *stored, c change) error {
	c.before = before
	if err := b.meta.checkChange(c); err != nil {
		return err
	}
	if err := b.writeAttachment(&c); err != nil {
		return err
	}
	if before == nil {
		b.meta.keys++
	}

	if c.after == nil {
		b.meta.keys--
	} else {
		b.meta.latestEnd = max(b.meta.latestEnd, c.after.record.LeaseUntil)
	}

	b.changedRecords[c.key()] = c.after
	b.counts.update(c) // the keys under each prefix, for quotas
	b.changes = append(b.changes, c)
	return nil
}

// checkChange returns an [*InvariantError] if c is forbidden.
func (m meta) checkChange(c change) error {
	if c.after == nil {
		return m.checkRemoval(c)
	}

	// A new key continues from the base epoch. A restored one has no earlier epoch to compare with.
	record := c.after.record
	old := lease.Record{Key: c.after.record.Key, Epoch: m.baseEpoch}
	if c.before != nil {
		old = c.before.record
	} else if c.op == lease.OpRestore {
		old.Epoch = record.Epoch
	}

	broken := func(format string, args ...any) error {
		return &InvariantError{Key: record.Key, Problem: fmt.Sprintf(format, args...)}
	}

	// The epoch rises by one or stays. It cannot stay when a grant creates the key.
	createdByGrant := c.before == nil && c.op != lease.OpRestore
	validEpochStep := record.Epoch == old.Epoch+1 || (record.Epoch == old.Epoch && !createdByGrant)
	undoesEviction := old.Evicted && (!record.Evicted || record.LeaseUntil > old.LeaseUntil)

	switch {
	case old.Key != record.Key:
		return broken("record would overwrite key %q", old.Key)
	case c.op == lease.OpRestore && (c.before != nil || record.Epoch != m.baseEpoch):
		return broken("restore would set epoch %d, but the base epoch is %d", record.Epoch, m.baseEpoch)
	case !validEpochStep || record.Epoch == 0:
		return broken("epoch would change from %d to %d", old.Epoch, record.Epoch)
	case record.ForgottenAtEpoch < old.ForgottenAtEpoch || record.ForgottenAtEpoch > record.Epoch:
		return broken("forgotten floor would change from %d to %d at epoch %d",
			old.ForgottenAtEpoch, record.ForgottenAtEpoch, record.Epoch)
	case c.before != nil && record.Epoch == old.Epoch && record.Owner != old.Owner:
		return broken("owner would change from %q to %q within epoch %d", old.Owner, record.Owner, record.Epoch)
	case record.Epoch == old.Epoch && undoesEviction:
		return broken("evicted lease of epoch %d would be extended or reinstated", record.Epoch)
	case record.LeaseUntil < old.LeaseUntil && c.op != lease.OpRelease && c.op != lease.OpEvict:
		return broken("expiry would decrease from %d to %d on %v", old.LeaseUntil, record.LeaseUntil, c.op)
	}
	return nil
}

// checkRemoval returns an [*InvariantError] if the record of c must stay. Only a retire removes a record, and
// only one that has expired. The base epoch must have reached the record's, so that no epoch is reused.
func (m meta) checkRemoval(c change) error {
	switch {
	case c.before == nil:
		return &InvariantError{Problem: "nonexistent record would be removed"}
	case c.op != lease.OpRetire || !c.before.record.ExpiredAt(m.now) || c.before.record.Epoch > m.baseEpoch:
		return &InvariantError{Key: c.before.record.Key, Problem: "record would be removed without a valid retire"}
	}
	return nil
}

// writeAttachment checks that the lease of c may leave its old session, and may be in its new one. It updates
// the number of leases in both. It also sets c.inSession, which tells the event log that an unexpired session
// keeps the lease alive.
func (b *batchState) writeAttachment(c *change) error {
	from := c.before.session()
	to := c.after.session()

	// The lease leaves a session.
	if from != 0 && from != to {
		s, err := b.session(from)
		if err != nil {
			return err
		}
		// While the session lasts, so does its lease: the key can be neither retired nor granted again.
		epochEnds := c.after == nil || c.after.record.Epoch != c.before.record.Epoch
		if s.Leases == 0 || (epochEnds && !s.expiredAt(b.meta.now)) {
			return s.broken("would lose key %q on %v", c.key(), c.op)
		}
		s.Leases--
		b.putSession(s)
	}

	if to == 0 {
		return nil
	}
	s, err := b.session(to)
	if err != nil {
		return err
	}

	// The lease joins a session or stays in it. Only a renewal by the session's owner can have that result.
	c.inSession = !s.expiredAt(b.meta.now)
	renewedByOwner := c.op == lease.OpRenew && !c.after.record.Evicted && c.after.record.Owner == s.Owner
	joinsExpiredSession := from != to && !c.inSession
	if !renewedByOwner || joinsExpiredSession {
		return s.broken("would have key %q after %v", c.key(), c.op)
	}
	if from != to {
		s.Leases++
		b.putSession(s)
	}
	return nil
}

// writeSession is the only function with which the rules change a session. It rejects forbidden changes with an
// [*InvariantError]. For a new session, the parameter "before" is the zero value.
func (b *batchState) writeSession(before, after session) error {
	// Of the fields that clients see, only the expiry may change.
	allowed := before.Session
	allowed.Until = after.Until
	// The holder must learn of every detachment. So the counts of detachments and acknowledgements never
	// decrease, and a detachment is deleted ("trimmed") only after the holder has acknowledged it.
	losesDetachments := after.detachments < before.detachments ||
		after.acknowledged < before.acknowledged ||
		after.trimmed > after.acknowledged
	isNew := before.ID == 0
	switch {
	// After a restore, the old cluster may have used any session ID up to the base epoch.
	case isNew && (after.ID <= b.meta.lastSession || uint64(after.ID) <= b.meta.baseEpoch):
		return after.broken("would reuse an ID")
	case isNew:
		b.meta.lastSession = after.ID
	case after.Session != allowed || losesDetachments:
		return after.broken("would change more than its expiry, or lose detachments")
	case after.Until < before.Until:
		return after.broken("would expire earlier")
	case after.Until > before.Until && before.Until <= b.meta.now:
		return after.broken("would resume")
	}

	b.meta.latestEnd = max(b.meta.latestEnd, after.Until)
	b.backlogDelta[after.Identity] += after.backlog() - before.backlog() // unacknowledged detachments
	b.putSession(after)
	return nil
}

// putSession adds s to the sessions that this batch has changed, or replaces its earlier version there.
func (b *batchState) putSession(s session) {
	if i, ok := b.sessionAt[s.ID]; ok {
		b.sessions[i] = s
		return
	}
	b.sessionAt[s.ID] = len(b.sessions)
	b.sessions = append(b.sessions, s)
}

// broken returns an [*InvariantError] about s.
func (s session) broken(format string, args ...any) error {
	return &InvariantError{Problem: fmt.Sprintf("session %d ", s.ID) + fmt.Sprintf(format, args...)}
}
