package fsm

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// restoreState is the restore from a backup that is in progress, or was finished.
type restoreState struct {
	id string // empty if there was none
	// last is the key restored last.
	last string
	// keys is the number of records in the backup.
	keys uint64
	// holdOff is how long nothing is granted after the end, and heldUntil when that is over; 0
	// before the restore is finished.
	holdOff   time.Duration
	finished  bool
	heldUntil lease.Instant

	predecessors Predecessors
}

// restoring reports whether nothing is granted because of a restore, and for how long: 0 if the
// restore is not finished.
func (m meta) restoring() (time.Duration, bool) {
	switch {
	case m.restore.id == "":
		return 0, false
	case !m.restore.finished:
		return 0, true
	default:
		return max(0, m.restore.heldUntil.Sub(m.now)), m.now < m.restore.heldUntil
	}
}

// Restoring reports whether acquires are rejected because of a restore, as of the last applied
// entry. holdOff is the time left, or 0 while the restore is unfinished.
func (f *FSM) Restoring() (holdOff time.Duration, restoring bool) {
	return f.applied.latest().restoring()
}

// restore applies a step. It returns a [lease.RestoreProgress] or an [*lease.RestoreError].
func (b *batchState) restore(s RestoreStep) (any, error) {
	m := &b.meta
	if s.EndHoldOff {
		return m.endHoldOff(), nil
	}
	reject := func(format string, args ...any) (any, error) {
		return &lease.RestoreError{Problem: fmt.Sprintf(format, args...)}, nil
	}
	own := m.restore.id == s.ID
	switch {
	case own: // in progress or finished: what is repeated changes nothing
	case s.Begin == nil:
		return reject("this restore has not begun here; repeat the command")
	case m.restore.id != "" && !m.restore.finished:
		return reject("another restore is in progress: repeat that one, with the same file and flags, or found a new cluster")
	case m.restore.id != "":
		return reject("the cluster was restored from a backup before, and not from this file with these flags: found a new cluster, and restore there")
	case m.keys > 0 || m.base > 0:
		return reject("the cluster has granted leases before or has an epoch floor, and those epochs could be granted again: initialize a new cluster without --epoch-floor, and restore there before anything else")
	}
	switch {
	case s.Begin != nil && !own:
		b.beginRestore(s)
	case s.Begin != nil || m.restore.finished:
	case len(s.Records) > 0:
		if s.After != m.restore.last {
			break // a repetition, or the step before is missing: the response says where to go on
		}
		if r, ok := b.unexpected(s.Records); ok {
			return reject("key %q has epoch %d, which is not below that with which the restore has begun, %d", r.Key, r.Epoch, m.base)
		}
		if err := b.restoreRecords(s.Records); err != nil {
			return nil, err
		}
	case m.keys != m.restore.keys:
		return reject("%d of %d keys were restored; repeat the command", m.keys, m.restore.keys)
	default:
		m.restore.finished = true
		m.restore.heldUntil = m.now.Add(m.restore.holdOff)
		m.latestEnd = max(m.latestEnd, m.restore.heldUntil) // so that the clock goes on meanwhile
	}
	return m.restoreProgress(), nil
}

// endHoldOff returns a [lease.RestoreProgress] or an [*lease.RestoreError]. It is idempotent.
func (m *meta) endHoldOff() any {
	switch {
	case m.restore.id == "":
		return &lease.RestoreError{Problem: "no restore has begun in this cluster, so there is no hold-off to end"}
	case !m.restore.finished:
		return &lease.RestoreError{Problem: "the restore is unfinished; repeat it with the same file and flags before you end the hold-off"}
	}
	m.restore.heldUntil = min(m.restore.heldUntil, m.now)
	return m.restoreProgress()
}

func (m meta) restoreProgress() lease.RestoreProgress {
	remaining, _ := m.restoring()
	return lease.RestoreProgress{LastKey: m.restore.last, Keys: m.keys, BaseEpoch: m.base, Finished: m.restore.finished, HoldOff: remaining}
}

func (b *batchState) beginRestore(s RestoreStep) {
	m, g := &b.meta, s.Begin
	settings := g.Settings
	settings.EntryVersion = m.settings.EntryVersion
	m.settings = settings
	m.base = g.BaseEpoch
	m.longestTTL = max(m.longestTTL, g.LongestTTL)
	m.restore = restoreState{id: s.ID, keys: g.Keys, holdOff: g.HoldOff, predecessors: g.Predecessors}
}

// unexpected returns the first record whose epoch is not below the base epoch.
func (b *batchState) unexpected(records []lease.Record) (lease.Record, bool) {
	for _, r := range records {
		if r.Epoch >= b.meta.base {
			return r, true
		}
	}
	return lease.Record{}, false
}

// restoreRecords writes records, with the base epoch in place of their own: so all keys continue above
// it, and none is ahead of another. Their leases are over. The histories and the request ids of the
// old cluster are left behind.
func (b *batchState) restoreRecords(records []lease.Record) error {
	for i, r := range records {
		r.Epoch = b.meta.base
		r.LeaseUntil = b.meta.now
		o := b.operation(lease.OpRestore, uint32(i), r)
		after := &stored{record: r, history: []operation{o}}
		if err := b.write(nil, change{op: o.op, position: o.position, after: after}); err != nil {
			return err
		}
	}
	b.meta.restore.last = records[len(records)-1].Key
	return nil
}
