package main

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/kube"
	"github.com/leasenode/leasenode/lease"
)

// This file has the step of the Helm chart's setup Job, [releaseSetup], that creates a cluster.
//
// Empty volumes can mean a first installation, but also a cluster that has lost its data. A new cluster would then
// repeat the epochs of the lost one. So the Job notes every cluster of the Helm release in a ConfigMap, the "record".
// Each entry maps an "origin", which follows from the chart's values, to the ID of the cluster:
//
//	init               the first installation
//	restore.FILE       a restore from that backup
//	restore-empty.ID   the replacement for that lost cluster, which had no backup

// initialize creates a cluster on empty volumes, if the record allows it.
func (s *releaseSetup) initialize(ctx context.Context, c clusterClient) error {
	origin := s.origin()
	isRestore := origin != originInit
	req := lease.InitRequest{AwaitRestore: true}
	if !isRestore {
		req = initAboveClock(s.options.Now) // the record may have been lost with the volumes
		req.EpochFloor = max(req.EpochFloor, s.epochFloor)
	}

	req.DryRun = true // returns the ID that the cluster will have
	proposed, err := s.requestInit(ctx, c, req)
	if err != nil {
		return err
	}
	if proposed.Existed {
		return nil
	}
	clusters, err := s.checkRecord(ctx, origin, proposed.ClusterID)
	if err != nil {
		return err
	}

	// Do not create a cluster for a restore that cannot succeed.
	if isRestore {
		restore, err := s.planRestore()
		if err != nil {
			return err
		}
		restore.Close()
	}
	// The dry run may have waited long for other pods, so check again that this Job has not been replaced.
	if err := s.checkCurrent(ctx); err != nil {
		return err
	}

	if err := s.checkJump(clusters, proposed.ClusterID); err != nil {
		return err
	}
	if err := s.recordJump(ctx, proposed.ClusterID); err != nil {
		return err
	}
	if err := s.release.Record(ctx, kube.Cluster{Origin: origin, ID: proposed.ClusterID}); err != nil {
		return err
	}

	req.DryRun = false
	req.ExpectedID = proposed.ClusterID
	result, err := s.requestInit(ctx, c, req)
	if err == nil {
		s.notice("%s", initText(result))
	}
	return err
}

// checkRecord fails if origin must not create the cluster with that ID, because it could repeat the epochs of an
// earlier cluster. It returns the entries of the record.
func (s *releaseSetup) checkRecord(ctx context.Context, origin, id string) (map[string]string, error) {
	clusters, recordExists, err := s.release.Clusters(ctx)
	if err != nil {
		return nil, err
	}

	recordedID := clusters[origin]
	switch {
	case recordedID == id: // an interrupted attempt has recorded this very cluster, so continue
		return clusters, nil
	case origin == originInit && recordExists:
		return nil, permanentf("the volumes are empty, but ConfigMap %s records an earlier cluster, "+
			"whose epochs a new one would reuse: set backup.restore or backup.restoreEmpty",
			s.release.RecordName())
	case recordedID != "":
		return nil, permanentf("the volumes are empty, but this restore has already created cluster %s: "+
			"restore a newer backup, or delete the entry %s from ConfigMap %s",
			recordedID, origin, s.release.RecordName())
	default:
		return clusters, nil
	}
}

// checkJump checks the option --jump N of a restore, which makes the new cluster's epochs start at least N
// above the backup's highest epoch.
//
// The option may be left over in the chart's values from an earlier restore. The new cluster would then repeat the
// epochs of the cluster from that restore. So the record also has an entry "jump.N" for each cluster with a jump, and
// checkJump fails unless N exceeds the jumps of all other clusters. Without the option, N is 0.
func (s *releaseSetup) checkJump(clusters map[string]string, id string) error {
	for entry, cluster := range clusters {
		jump, isJumpEntry := parseJumpEntry(entry)
		if isJumpEntry && cluster != id && jump >= s.options.Jump {
			return permanentf("a restore of cluster %s had --jump %d, and this one could repeat its epochs: "+
				"set a higher --jump in backup.restoreArgs, which covers every epoch granted since",
				cluster, jump)
		}
	}
	return nil
}

func (s *releaseSetup) recordJump(ctx context.Context, id string) error {
	if s.options.Jump == 0 {
		return nil
	}
	return s.release.Record(ctx, kube.Cluster{Origin: jumpEntry(s.options.Jump), ID: id})
}

// jumpEntry returns the name under which the record notes a jump.
func jumpEntry(jump uint64) string { return fmt.Sprint("jump.", jump) }

// parseJumpEntry is the inverse of jumpEntry. It returns false for an origin.
func parseJumpEntry(entry string) (jump uint64, ok bool) {
	_, err := fmt.Sscanf(entry, "jump.%d", &jump)
	return jump, err == nil
}

func (s *releaseSetup) requestInit(
	ctx context.Context,
	c clusterClient,
	req lease.InitRequest,
) (lease.InitResult, error) {
	ctx, cancel := s.withTimeout(ctx)
	defer cancel()
	return c.Init(ctx, req)
}
