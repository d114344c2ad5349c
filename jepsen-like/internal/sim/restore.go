package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// This file is the last check of a run: it restores a backup into a new cluster, as after a disaster.
//
// A restore uploads the backup in several requests, called steps. The old cluster may have granted leases
// after the backup, so the new one protects against them in two ways. It raises all epochs to a higher base
// epoch, and it grants nothing during a hold-off, in which the old leases expire.

// restoreBackup saves a backup of any node, kills the cluster, and restores the backup into a new one.
func (r *runner) restoreBackup() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	random := newRandom(r.seed, "restore")
	path := filepath.Join(r.cluster.dir, "backup")
	download := func(w io.Writer) error { return oneOf(random, r.nodeClients...).Backup(ctx, w) }
	if _, err := backup.Save(path, download); err != nil {
		return err
	}

	saved, err := r.model.contents()
	if err != nil {
		return err
	}
	// The wall clocks of the nodes are hours off, and a restore must come after its backup.
	restore, err := backup.Prepare(path, backup.Options{
		Now:       time.Now().Add(24 * time.Hour),
		StepBytes: oneOf(random, 1, 500, 0), // 0 is the default size
	})
	if err != nil {
		return err
	}

	// The old cluster must reject both the backup and a corrupt step.
	_, err = restore.Run(ctx, r.client, func(lease.RestoreProgress) {})
	if lease.CodeOf(err) != lease.CodeRestoreRejected {
		return errors.Join(errors.New("a cluster that has granted leases did not reject a restore"), err)
	}
	step := fsm.EncodeRestoreStep(fsm.RestoreStep{ID: "truncated", Records: saved.records})
	truncated := step[:1+random.IntN(len(step)-1)]
	if _, err := r.client.Restore(ctx, truncated); lease.CodeOf(err) != lease.CodeInvalid {
		return errors.Join(errors.New("a truncated step was not rejected as invalid"), err)
	}
	r.cluster.killAll("the cluster is replaced")

	// Start the new cluster, usually with a single node.
	cfg := r.cluster.options
	cfg.Nodes = oneOf(random, 1, 1, 1, 3)
	cfg.Holders = 0
	next, err := newRunner(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, next.close()) }()

	next.cluster.began = r.cluster.began // both record events in one history, so they need the same time 0

	// If the old cluster was upgraded, the backup may need the newer version of log entries. The new nodes
	// must support it, and switch to it without the usual delay.
	for _, m := range next.cluster.machines {
		m.version = r.cluster.machines[0].version
		m.tuning.VersionDelay = time.Millisecond
	}
	next.cluster.StartAll()
	if err := next.restore(restore, saved.records); err != nil {
		return err
	}
	if len(saved.records) == 0 {
		return nil // restore has not ended the hold-off
	}
	return next.openSessionAfter(r.model.sessions.last)
}

// openSessionAfter opens a session, which must get an ID above last, the highest ID of the old cluster.
func (r *runner) openSessionAfter(last lease.SessionID) error {
	var opened lease.SessionResult
	err := eventually(func(ctx context.Context) (err error) {
		opened, err = r.client.OpenSession(ctx, lease.OpenSessionRequest{Owner: "successor", TTL: time.Second})
		return err
	})
	if err == nil && opened.Session.ID <= last {
		return fmt.Errorf("session %d was opened after session %d", opened.Session.ID, last)
	}
	return err
}

// restore runs a restore on r's cluster, and checks that the cluster then has the saved records.
func (r *runner) restore(restore *backup.Restore, saved []lease.Record) error {
	// All nodes crash after this many steps, and the restore is run again. There is no crash if the number is
	// 0, or if the restore has fewer steps.
	stepsToCrash := newRandom(r.seed, "restore crash").IntN(12)
	var progress lease.RestoreProgress
	err := eventually(func(ctx context.Context) (err error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		progress, err = restore.Run(ctx, r.client, func(lease.RestoreProgress) {
			stepsToCrash--
			if stepsToCrash == 0 {
				cancel()
				r.cluster.killAll("during a restore")
				r.cluster.StartAll()
			}
		})
		return err
	})
	if err != nil {
		return err
	}

	if err := r.compareNodes(); err != nil {
		return err
	}
	restored, err := r.model.contents()
	if err != nil {
		return err
	}

	// A restored record has the base epoch, and has lost its eviction and its session. Its expiry is on the
	// new cluster's clock, so any value is accepted.
	want := slices.Clone(saved)
	for i := range min(len(want), len(restored.records)) {
		want[i].Epoch = progress.BaseEpoch
		want[i].LeaseUntil = restored.records[i].LeaseUntil
		want[i].Evicted = false
		want[i].Session = 0
	}

	if err := firstDifference(restored.records, want); err != nil {
		return err
	}
	if len(saved) == 0 {
		return nil
	}
	return r.checkHoldOff(saved[0])
}

// checkHoldOff checks that a restored key is granted after the hold-off, and not before.
func (r *runner) checkHoldOff(old lease.Record) error {
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	_, err := r.endpoints[0].Store.Acquire(ctx, lease.AcquireRequest{Key: old.Key, Owner: "early", TTL: time.Second})
	if lease.CodeOf(err) != lease.CodeRestoring {
		return errors.Join(errors.New("an acquire during the hold-off was not rejected"), err)
	}
	for _, m := range r.cluster.machines {
		m.clock.set(m.drift, backup.MinHoldOff) // jump past the hold-off
	}
	return r.acquireAfter(old)
}
