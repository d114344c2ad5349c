package fsm

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file applies a restore from a backup to a new cluster. "leasenode backup restore" sends the backup as a
// series of log entries, each with a [RestoreStep] that has the ID of the restore:
//
//   - The first step has Begin. It sets the base epoch above all epochs that the old cluster can have granted.
//   - Each of the next steps has Records, in key order, and in After the last key of the previous step.
//   - A step with neither finishes the restore.
//
// The cluster grants no lease during the restore, nor during the "hold-off" after it, which gives the holders
// of the old cluster time to stop.

// awaitedRestore is a placeholder for the ID of a restore. A cluster that is created for a restore
// ([Opening.AwaitRestore]) starts with it, so that it grants nothing before the real restore begins.
const awaitedRestore = "awaited"

// restoreState tracks a restore from a backup, in progress or finished.
type restoreState struct {
	id string // empty if there was none
	// lastKey is the highest key that has been restored so far.
	lastKey string
	// totalKeys is the number of records in the backup.
	totalKeys uint64
	// holdOff is how long acquires are rejected after the restore finishes. heldUntil is the
	// resulting deadline, or 0 while the restore is unfinished.
	holdOff   time.Duration
	finished  bool
	heldUntil lease.Instant

	predecessors Predecessors
}

func (r restoreState) unfinished() bool { return r.id != "" && !r.finished }

// restoring reports whether a restore blocks acquires, and the remaining hold-off, which is 0 while
// the restore is unfinished.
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

// restore applies a step. Its first result is the response to the client: a [lease.RestoreProgress], or a
// [*lease.RestoreError] if the step is rejected. An error in the second result stops the node.
func (b *batchState) restore(s RestoreStep) (any, error) {
	m := &b.meta
	if s.EndHoldOff {
		return m.endHoldOff(), nil
	}

	reject := func(format string, args ...any) (any, error) {
		return &lease.RestoreError{Problem: fmt.Sprintf(format, args...)}, nil
	}

	if m.restore.id != s.ID {
		if s.Begin == nil {
			return reject("this restore has not started in this cluster; rerun the command")
		}
		if obstacle := m.restoreObstacle(); obstacle != "" {
			return reject("%s", obstacle)
		}
		b.beginRestore(s)
		return m.restoreProgress(), nil
	}

	switch {
	case s.Begin != nil || m.restore.finished:
		// A retried step changes nothing.
	case len(s.Records) > 0:
		if s.After != m.restore.lastKey {
			break // duplicate or out-of-order step: the response says where to resume
		}
		if r, ok := b.firstWithHighEpoch(s.Records); ok {
			return reject("key %q has epoch %d; it must be below the restore's base epoch %d", r.Key, r.Epoch, m.baseEpoch)
		}
		if err := b.restoreRecords(s.Records); err != nil {
			return nil, err
		}
	case m.keys != m.restore.totalKeys: // the step would finish the restore too early
		return reject("only %d of %d keys were restored; rerun the command", m.keys, m.restore.totalKeys)
	default: // the step that finishes the restore
		m.restore.finished = true
		m.restore.heldUntil = m.now.Add(m.restore.holdOff)
		// An idle leader advances the cluster clock only until latestEnd, which must therefore cover the
		// hold-off.
		m.latestEnd = max(m.latestEnd, m.restore.heldUntil)
	}
	return m.restoreProgress(), nil
}

// restoreObstacle returns why a new restore cannot begin, or "" if it can.
func (m *meta) restoreObstacle() string {
	switch {
	case m.restore.id == awaitedRestore: // the cluster was created for a restore, and has granted nothing
		return ""
	case m.restore.unfinished():
		return "another restore is in progress: resume it with the same file and flags, or initialize a new cluster"
	case m.restore.id != "":
		return "the cluster was already restored from a different file or with different flags: restore into a new cluster"
	case m.keys > 0 || m.baseEpoch > 0:
		return "the cluster has granted leases or has an epoch floor, so a restore could reuse epochs: restore into a new cluster (leasenode init --restore)"
	case m.sessions > 0:
		return "the cluster has open sessions, whose IDs the backup's cluster may have used: retry when they have expired (leasenode sessions), or restore into a new cluster (leasenode init --restore)"
	default:
		return ""
	}
}

// endHoldOff ends the hold-off early, at an operator's request. It returns a [lease.RestoreProgress] or a
// [*lease.RestoreError], and is idempotent.
func (m *meta) endHoldOff() any {
	switch {
	case m.restore.id == "":
		return &lease.RestoreError{Problem: "no restore has begun in this cluster, so there is no hold-off to end"}
	case !m.restore.finished:
		return &lease.RestoreError{Problem: "the restore is unfinished; resume it with the same file and flags before ending the hold-off"}
	}
	m.restore.heldUntil = min(m.restore.heldUntil, m.now)
	return m.restoreProgress()
}

func (m meta) restoreProgress() lease.RestoreProgress {
	remaining, _ := m.restoring()
	return lease.RestoreProgress{
		LastKey:   m.restore.lastKey,
		Keys:      m.keys,
		BaseEpoch: m.baseEpoch,
		Finished:  m.restore.finished,
		HoldOff:   remaining,
	}
}

// beginRestore applies the first step. The cluster adopts the backup's settings, except for the version of log
// entries, which depends on what its own nodes support.
func (b *batchState) beginRestore(s RestoreStep) {
	m, begin := &b.meta, s.Begin
	settings := begin.Settings
	settings.EntryVersion = m.settings.EntryVersion
	m.settings = settings
	m.baseEpoch = begin.BaseEpoch
	m.longestTTL = max(m.longestTTL, begin.LongestTTL)
	m.restore = restoreState{id: s.ID, totalKeys: begin.Keys, holdOff: begin.HoldOff, predecessors: begin.Predecessors}
}

// firstWithHighEpoch returns the first record whose epoch is not below the base epoch.
func (b *batchState) firstWithHighEpoch(records []lease.Record) (lease.Record, bool) {
	for _, r := range records {
		if r.Epoch >= b.meta.baseEpoch {
			return r, true
		}
	}
	return lease.Record{}, false
}

// restoreRecords writes records as expired leases at the base epoch, so that all keys continue from
// the same epoch. Histories and request IDs are not restored.
func (b *batchState) restoreRecords(records []lease.Record) error {
	for i, r := range records {
		r.Epoch = b.meta.baseEpoch
		r.LeaseUntil = b.meta.now
		o := b.operation(lease.OpRestore, uint32(i), r)
		after := &stored{record: r, history: []operation{o}}
		if err := b.write(nil, change{op: o.op, position: o.position, after: after}); err != nil {
			return err
		}
	}
	b.meta.restore.lastKey = records[len(records)-1].Key
	return nil
}
