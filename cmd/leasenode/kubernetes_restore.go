package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/kube"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// This file has the step of the Helm chart's setup Job, [releaseSetup], that restores a running cluster.
//
// The "record" is a ConfigMap in which the Job notes every cluster of the release, so that a new one never
// repeats the epochs of a lost one. It maps a cluster's "origin", which says how it was created, to its ID. The
// origin follows from the chart's values: "init" for the first installation, or a name such as "restore.FILE" for
// a restore.

// ensureRestored runs or resumes the restore that the values ask for, if any. First, it recreates the record if
// somebody has deleted it.
func (s *releaseSetup) ensureRestored(ctx context.Context, c clusterClient, status client.Status) error {
	clusters, recordExists, err := s.release.Clusters(ctx)
	if err == nil && !recordExists {
		err = s.release.Record(ctx, kube.Cluster{Origin: originInit, ID: status.ClusterID})
	}
	if err != nil {
		return err
	}

	origin := s.origin()
	action := chooseRestoreAction(status, origin, clusters[origin])
	switch action {
	case restoreNothing:
		return nil
	case restoreStuck:
		return permanentf("the restore of cluster %s is incomplete: set its backup values again", status.ClusterID)
	}

	// The values may have changed since the cluster was created.
	if err := s.checkJump(clusters, status.ClusterID); err != nil {
		return err
	}
	restore, err := s.planRestore()
	if err != nil {
		return err
	}
	defer restore.Close()
	if action == restoreRecorded {
		// Record first, because no later attempt gets here once the restore is done.
		if err := s.recordJump(ctx, status.ClusterID); err != nil {
			return err
		}
		return s.restore(ctx, c, restore)
	}

	// Record afterward, because a cluster that is in use rejects the restore.
	if err := s.restore(ctx, c, restore); err != nil {
		return err
	}
	if err := s.recordJump(ctx, status.ClusterID); err != nil {
		return err
	}
	return s.release.Record(ctx, kube.Cluster{Origin: origin, ID: status.ClusterID})
}

// restoreAction is what the Job has to do about a restore.
type restoreAction int

const (
	restoreNothing    restoreAction = iota // no restore is wanted, or it is done
	restoreRecorded                        // run or resume the restore for which the Job created this cluster
	restoreUnrecorded                      // run a restore that is not in the record yet, and then record it
	restoreStuck                           // fail: the cluster waits for a restore that the values do not describe
)

// chooseRestoreAction compares the running cluster with the origin that the values describe. recordedID is the
// cluster that the record has for that origin, or "".
func chooseRestoreAction(status client.Status, origin, recordedID string) restoreAction {
	if origin == originInit { // the values ask for no restore
		if awaitsRestore(status) {
			return restoreStuck
		}
		return restoreNothing
	}

	switch {
	case recordedID == "":
		return restoreUnrecorded
	case !awaitsRestore(status):
		return restoreNothing // the restore is done, and its file may be gone by now
	case recordedID == status.ClusterID:
		return restoreRecorded
	default:
		// A Helm rollback can bring back the values of an earlier cluster, whose restore must not be repeated.
		return restoreStuck
	}
}

// awaitsRestore reports whether the cluster's restore has yet to begin or to finish. Restoring alone does not
// tell, because it stays set afterward, while the cluster waits for old leases to expire. HoldOff is the rest of
// that wait.
func awaitsRestore(status client.Status) bool { return status.Restoring && status.HoldOff == 0 }

// baseEpochWithoutBackup returns the number above which the epochs of a cluster start if it is restored without
// a backup. That is the clock, or the operator's --jump if that is higher.
func baseEpochWithoutBackup(o backup.Options) uint64 { return max(o.Jump, clockEpoch(o.Now)) }

// planRestore prepares the restore that the values ask for, without contacting the cluster.
func (s *releaseSetup) planRestore() (restore *backup.Restore, err error) {
	switch {
	case s.file != "":
		restore, err = backup.Prepare(s.file, s.options)
	case s.epochFloor >= baseEpochWithoutBackup(s.options):
		// The epochs of the lost cluster started above epochFloor, so the new cluster could repeat them.
		err = fmt.Errorf("epochFloor %d is ahead of the clock: "+
			"add a --jump above every epoch granted so far to backup.restoreArgs",
			s.epochFloor)
	case s.options.HoldOff == nil:
		// PrepareEmpty would also suggest --no-holders-left, which the chart rejects.
		err = errors.New("without a backup, nothing records how long the old leases last: " +
			"add your longest TTL to backup.restoreArgs, or --hold-off=24h if you do not know it")
	default:
		restore, err = backup.PrepareEmpty(s.lostCluster, s.options)
	}
	if err != nil {
		return nil, permanentf("cannot restore: %w", err)
	}
	return restore, nil
}

// restore sends the restore to the cluster. Without a backup, the cluster keeps its current settings.
func (s *releaseSetup) restore(ctx context.Context, c clusterClient, restore *backup.Restore) error {
	if s.file == "" {
		if err := s.keepSettings(ctx, c, restore); err != nil {
			return err
		}
	}
	result, err := s.runRestore(ctx, c, restore)
	if _, rejected := errors.AsType[*lease.RestoreError](err); rejected {
		return permanentf(`%w; with Helm, do not run "leasenode init": this Job restores, but needs empty volumes`, err)
	}
	if err == nil {
		result.print(s.stdout)
	}
	return err
}
