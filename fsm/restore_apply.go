package fsm

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file applies a restore from a backup to a new cluster. "leasenode backup restore" sends the backup as a
// series of log entries, each with a [RestoreStep] that has the ID of the restore:
//
//   - stepBegin sets the base epoch above all epochs that the old cluster can have granted.
//   - Each stepRecords adds the next records, in key order.
//   - stepFinish finishes the restore.
//
// The cluster grants no lease during the restore, nor during the "hold-off" after it, which gives the holders
// of the old cluster time to stop. An operator can end it early with stepEndHoldOff.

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

// restorePhase is how far a restore has come.
type restorePhase int

const (
	restoreNone    restorePhase = iota
	restoreAwaited              // the cluster was created for a restore, which has not begun
	restoreLoading
	restoreFinished // the hold-off may still last
)

func (r restoreState) phase() restorePhase {
	switch {
	case r.id == "":
		return restoreNone
	case r.finished:
		return restoreFinished
	case r.id == awaitedRestore:
		return restoreAwaited
	default:
		return restoreLoading
	}
}

func (r restoreState) unfinished() bool {
	return r.phase() == restoreAwaited || r.phase() == restoreLoading
}

// restoring reports whether a restore blocks acquires, and the remaining hold-off, which is 0 while
// the restore is unfinished.
func (m meta) restoring() (time.Duration, bool) {
	switch m.restore.phase() {
	case restoreNone:
		return 0, false
	case restoreAwaited, restoreLoading:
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

// restore applies a step, and returns the response: a [lease.RestoreProgress] or a [*lease.RestoreError].
func (b *batchState) restore(s RestoreStep) (response any, fatal error) {
	err := b.applyRestoreStep(s)
	if rejection, ok := errors.AsType[*lease.RestoreError](err); ok {
		return rejection, nil
	}
	if err != nil {
		return nil, err
	}
	return b.meta.restoreProgress(), nil
}

func (b *batchState) applyRestoreStep(s RestoreStep) error {
	m := &b.meta
	switch kind := s.kind(); {
	case kind == stepEndHoldOff:
		return m.endHoldOff()
	case kind == stepBegin:
		return m.beginRestore(s.ID, s.Begin)
	case s.ID != m.restore.id:
		return rejectRestore("this restore has not started in this cluster; rerun the command")
	case m.restore.phase() == restoreFinished: // a retry
		return nil
	case kind == stepRecords:
		return b.continueRestore(s)
	default:
		return m.finishRestore()
	}
}

func rejectRestore(format string, args ...any) error {
	return &lease.RestoreError{Problem: fmt.Sprintf(format, args...)}
}

// beginRestore applies the first step. The cluster adopts the backup's settings, except for the version of log
// entries, which depends on what its own nodes support.
func (m *meta) beginRestore(id string, begin *RestoreBegin) error {
	if id == m.restore.id { // a retry
		return nil
	}
	if obstacle := m.restoreObstacle(); obstacle != "" {
		return rejectRestore("%s", obstacle)
	}

	settings := begin.Settings
	settings.EntryVersion = m.settings.EntryVersion
	m.settings = settings
	m.baseEpoch = begin.BaseEpoch
	m.longestTTL = max(m.longestTTL, begin.LongestTTL)
	m.restore = restoreState{id: id, totalKeys: begin.Keys, holdOff: begin.HoldOff, predecessors: begin.Predecessors}
	return nil
}

// restoreObstacle returns why a new restore cannot begin, or "" if it can.
func (m *meta) restoreObstacle() string {
	switch phase := m.restore.phase(); {
	case phase == restoreAwaited: // the cluster was created for a restore, and has granted nothing
		return ""
	case phase == restoreLoading:
		return "another restore is in progress: resume it with the same file and flags, or initialize a new cluster"
	case phase == restoreFinished:
		return "the cluster was already restored from a different file or with different flags: " +
			"restore into a new cluster (leasenode init --restore)"
	case m.keys > 0 || m.baseEpoch > 0:
		return "the cluster has granted leases or has an epoch floor, so a restore could reuse epochs: " +
			"restore into a new cluster (leasenode init --restore)"
	case m.sessions > 0:
		return "the cluster has open sessions, whose IDs the backup's cluster may have used: " +
			"retry when they have expired (leasenode sessions), " +
			"or restore into a new cluster (leasenode init --restore)"
	default:
		return ""
	}
}

// continueRestore applies a step with records.
func (b *batchState) continueRestore(s RestoreStep) error {
	if s.After != b.meta.restore.lastKey {
		return nil // duplicate or out-of-order step: the response says where to resume
	}
	for _, r := range s.Records {
		if r.Epoch >= b.meta.baseEpoch {
			return rejectRestore("key %q has epoch %d; it must be below the restore's base epoch %d",
				r.Key, r.Epoch, b.meta.baseEpoch)
		}
	}
	return b.restoreRecords(s.Records)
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

// finishRestore starts the hold-off, if all records have arrived.
func (m *meta) finishRestore() error {
	if m.keys != m.restore.totalKeys {
		return rejectRestore("only %d of %d keys were restored; rerun the command", m.keys, m.restore.totalKeys)
	}
	m.restore.finished = true
	m.restore.heldUntil = m.now.Add(m.restore.holdOff)
	// An idle leader advances the cluster clock only until latestEnd, which must therefore cover the hold-off.
	m.latestEnd = max(m.latestEnd, m.restore.heldUntil)
	return nil
}

// endHoldOff ends the hold-off early. It is idempotent.
func (m *meta) endHoldOff() error {
	switch m.restore.phase() {
	case restoreNone:
		return rejectRestore("no restore has begun in this cluster, so there is no hold-off to end")
	case restoreAwaited, restoreLoading:
		return rejectRestore("the restore is unfinished; " +
			"resume it with the same file and flags before ending the hold-off")
	default:
		m.restore.heldUntil = min(m.restore.heldUntil, m.now)
		return nil
	}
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
