package backup

import (
	"context"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// A restore reaches the cluster as a series of requests, called steps. This file groups the records of a backup,
// which are sorted by key, into steps, and skips those that the cluster already has.

// sender sends the steps of a restore.
type sender struct {
	ctx       context.Context
	cluster   Cluster
	id        string
	stepBytes int
	report    func(lease.RestoreProgress)
	progress  lease.RestoreProgress // the latest response; the cluster has all keys up to its LastKey
	// next are the records of the next step, and bytes is their approximate size.
	next  []lease.Record
	bytes int
}

func (r *sender) send(s fsm.RestoreStep) error {
	s.ID = r.id
	progress, err := r.cluster.Restore(r.ctx, fsm.EncodeRestoreStep(s))
	if err != nil {
		return err
	}
	r.progress = progress
	r.report(progress)
	return nil
}

// add adds a record to the next step, unless the cluster has it.
func (r *sender) add(record lease.Record) error {
	if record.Key <= r.progress.LastKey {
		return nil
	}
	size := len(record.Key) + len(record.Owner) + recordOverhead
	for name, value := range record.Attributes {
		size += len(name) + len(value) + recordOverhead
	}
	r.next = append(r.next, record)
	r.bytes += size
	if r.bytes >= r.stepBytes {
		return r.flush()
	}
	return nil
}

// flush sends the collected records.
//
// The cluster ignores a step unless its After is the last key that the cluster has. That can happen if another
// process is restoring the same backup. So flush drops the records that the cluster reports having, and sends
// the rest again.
func (r *sender) flush() error {
	for len(r.next) > 0 {
		before := r.progress.LastKey
		if err := r.send(fsm.RestoreStep{After: before, Records: r.next}); err != nil {
			return err
		}
		for len(r.next) > 0 && r.next[0].Key <= r.progress.LastKey {
			r.next = r.next[1:]
		}
	}
	r.next = nil
	r.bytes = 0
	return nil
}
