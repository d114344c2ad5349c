package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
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
	download := func(w io.Writer) error { return downloadBackup(ctx, oneOf(random, r.nodeClients...), w) }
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

	if err := r.checkRestoreRejected(ctx, restore); err != nil {
		return err
	}
	if err := r.checkTruncatedStepRejected(ctx, random, saved.records); err != nil {
		return err
	}
	r.cluster.killAll("the cluster is replaced")

	nodes := oneOf(random, 1, 1, 1, 3)
	next, err := r.newReplacement(nodes)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, next.close()) }()
	next.cluster.StartAll()

	progress, err := next.restoreWithCrash(restore)
	if err != nil {
		return err
	}
	if err := next.checkRestoredRecords(saved.records, progress.BaseEpoch); err != nil {
		return err
	}
	if len(saved.records) == 0 {
		return nil // there is no key with which to test the hold-off
	}
	if err := next.checkHoldOff(saved.records[0]); err != nil {
		return err
	}
	return next.openSessionAfter(r.model.sessions.highestID)
}

// checkRestoreRejected checks that the old cluster, which has granted leases, rejects a restore.
func (r *runner) checkRestoreRejected(ctx context.Context, restore *backup.Restore) error {
	_, err := restore.Run(ctx, r.client, func(lease.RestoreProgress) {})
	if lease.CodeOf(err) != lease.CodeRestoreRejected {
		return errors.Join(errors.New("a cluster that has granted leases did not reject a restore"), err)
	}
	return nil
}

func (r *runner) checkTruncatedStepRejected(ctx context.Context, random *rand.Rand, records []lease.Record) error {
	step := fsm.EncodeRestoreStep(fsm.RestoreStep{ID: "truncated", Records: records})
	truncated := step[:1+random.IntN(len(step)-1)]
	if _, err := r.client.Restore(ctx, truncated); lease.CodeOf(err) != lease.CodeInvalid {
		return errors.Join(errors.New("a truncated step was not rejected as invalid"), err)
	}
	return nil
}

// newReplacement returns the runner of a new cluster that is to replace r's. Its nodes are not started yet.
func (r *runner) newReplacement(nodes int) (*runner, error) {
	cfg := r.cluster.options
	cfg.Nodes = nodes
	cfg.Holders = 0
	next, err := newRunner(cfg)
	if err != nil {
		return nil, err
	}
	next.cluster.began = r.cluster.began // both record events in one history, so they need the same time 0

	// If the old cluster was upgraded, the backup may need the newer version of log entries. The new nodes
	// must support it, and switch to it without the usual delay.
	for _, m := range next.cluster.machines {
		m.version = r.cluster.machines[0].version
		m.tuning.VersionDelay = time.Millisecond
	}
	return next, nil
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

// restoreWithCrash runs a restore on r's cluster. All nodes crash after a random number of steps, and the restore is
// then run again. There is no crash if that number is 0, or if the restore has fewer steps.
func (r *runner) restoreWithCrash(restore *backup.Restore) (lease.RestoreProgress, error) {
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
	return progress, err
}

// checkRestoredRecords checks that all nodes have the saved records.
func (r *runner) checkRestoredRecords(saved []lease.Record, baseEpoch uint64) error {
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
		want[i].Epoch = baseEpoch
		want[i].LeaseUntil = restored.records[i].LeaseUntil
		want[i].Evicted = false
		want[i].Session = 0
	}
	return firstDifference(restored.records, want)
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
