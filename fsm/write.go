package fsm

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file enforces the record invariants, independently of the rules in apply.go.

// operation returns an operation of this entry for a history.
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
	if before == nil {
		b.meta.keys++
	}
	if c.after == nil {
		b.meta.keys--
	} else {
		b.meta.latestEnd = max(b.meta.latestEnd, c.after.record.LeaseUntil)
	}
	if c.after.isPartial() {
		b.renewed[c.key()] = c.after
	} else {
		b.latest[c.key()] = c.after
		delete(b.renewed, c.key())
	}
	b.counts.update(c)
	b.changes = append(b.changes, c)
	return nil
}

// checkChange returns an [*InvariantError] if c is forbidden.
func (m meta) checkChange(c change) error {
	if c.after == nil {
		return m.checkRemoval(c)
	}
	record, old := c.after.record, lease.Record{Key: c.after.record.Key, Epoch: m.base}
	if c.before != nil {
		old = c.before.record
	} else if c.op == lease.OpRestore {
		old.Epoch = record.Epoch
	}
	broken := func(format string, args ...any) error {
		return &InvariantError{Key: record.Key, Problem: fmt.Sprintf(format, args...)}
	}
	switch {
	case old.Key != record.Key:
		return broken("record would overwrite key %q", old.Key)
	case c.op == lease.OpRestore && (c.before != nil || record.Epoch != m.base):
		return broken("restore would set epoch %d, but the base epoch is %d", record.Epoch, m.base)
	case record.Epoch != old.Epoch && record.Epoch != old.Epoch+1 || record.Epoch == 0 || c.before == nil && c.op != lease.OpRestore && record.Epoch == old.Epoch:
		return broken("epoch would change from %d to %d", old.Epoch, record.Epoch)
	case record.ForgottenAtEpoch < old.ForgottenAtEpoch || record.ForgottenAtEpoch > record.Epoch:
		return broken("forgotten floor would change from %d to %d at epoch %d", old.ForgottenAtEpoch, record.ForgottenAtEpoch, record.Epoch)
	case c.before != nil && record.Epoch == old.Epoch && record.Owner != old.Owner:
		return broken("owner would change from %q to %q within epoch %d", old.Owner, record.Owner, record.Epoch)
	case record.Epoch == old.Epoch && old.Evicted && (!record.Evicted || record.LeaseUntil > old.LeaseUntil):
		return broken("evicted lease of epoch %d would be extended or reinstated", record.Epoch)
	case record.LeaseUntil < old.LeaseUntil && c.op != lease.OpRelease && c.op != lease.OpEvict:
		return broken("expiry would decrease from %d to %d on %v", old.LeaseUntil, record.LeaseUntil, c.op)
	}
	return nil
}

// checkRemoval returns an [*InvariantError] if the record of c must stay.
func (m meta) checkRemoval(c change) error {
	switch {
	case c.before == nil:
		return &InvariantError{Problem: "nonexistent record would be removed"}
	case c.op != lease.OpRetire || !c.before.record.ExpiredAt(m.now) || c.before.record.Epoch > m.base:
		return &InvariantError{Key: c.before.record.Key, Problem: "record would be removed without a valid retire"}
	}
	return nil
}
