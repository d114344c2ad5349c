package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/kube"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxReplicas is the chart's limit.
	maxReplicas = 5
	// originInit is the origin of a release's first cluster; see [releaseSetup].
	originInit = "init"
)

// releaseSetup is the Helm chart's setup Job. It brings the cluster of a Helm release to the state that the
// chart's values describe, which reach it as flags. Start reading at attempt.
//
// The Job runs at the installation and at every upgrade. If it finds empty volumes, this is either the first
// installation, or all data has been lost. In the second case, it must not simply create a cluster again, because
// that cluster would repeat the epochs of the lost one.
//
// To tell the two apart, the Job keeps a ConfigMap, called the record. It maps each cluster's "origin", which says
// how the cluster was created, to the cluster's ID:
//
//	init              The first installation.
//	restore.FILE      A restore of that backup file.
//	restore-empty.ID  A replacement, without a backup, for the lost cluster with that ID.
//	jump.N            Not an origin: it notes that the cluster was restored with --jump N.
//
// Invariant: an origin creates at most one cluster. The Job records the ID before it creates the cluster. The ID
// is derived from the nodes' volumes, so a retry on the same volumes gets the recorded ID and may continue,
// whereas new volumes give another ID.
type releaseSetup struct {
	*app
	release     kube.Release // the client of the Kubernetes API
	job         string       // the name of this Job
	replicas    int
	epochFloor  uint64 // the epochs of the first cluster start above it
	file        string // the backup to restore
	lostCluster string // the cluster to replace without a backup
	options     backup.Options
	wasCurrent  bool // checkCurrent has succeeded before
}

func (a *app) kubernetesSetupCommand() *cobra.Command {
	s := &releaseSetup{app: a}
	var flags restoreFlags
	cmd := &cobra.Command{
		Use:   "setup STATEFULSET",
		Short: "Initialize, restore or shrink the cluster of a release",
		Long: `Initialize or restore the cluster, unless the ConfigMap STATEFULSET-cluster records that
this was done. Then remove the members and volumes beyond --replicas, and wait until the
other pods are voters. It retries until it succeeds, or exits with code 2 if it cannot.`,
		Example: "  leasenode kubernetes setup leasenode --job leasenode-setup-1 --replicas 3",
		Args:    arguments{what: "STATEFULSET", min: 1, max: 1}.check,
	}

	cmd.Flags().StringVar(&s.release.Namespace, "namespace", "default", "namespace of the StatefulSet")
	cmd.Flags().StringVar(&s.release.Credentials, "credentials", "",
		"directory with a service account's token and ca.crt")
	cmd.Flags().StringVar(&s.job, "job", "", "act only while the StatefulSet names this Job")
	cmd.Flags().IntVar(&s.replicas, "replicas", maxReplicas, "number of pods")
	cmd.Flags().Uint64Var(&s.epochFloor, "epoch-floor", 0, "start all epochs above this number")
	cmd.Flags().StringVar(&s.file, "restore", "", "create the cluster from this backup file")
	cmd.Flags().StringVar(&s.lostCluster, "restore-empty", "",
		"replace the lost cluster with this ID, without a backup")
	cmd.MarkFlagsMutuallyExclusive("restore", "restore-empty")
	flags.register(cmd)

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		host, _ := lookupEnv(a.env, "KUBERNETES_SERVICE_HOST")
		port, _ := lookupEnv(a.env, "KUBERNETES_SERVICE_PORT")
		s.release.Name = args[0]
		s.release.Server = net.JoinHostPort(host, port)
		return a.converge(ctx, func(c clusterClient) (err error) {
			// The epochs of a restored cluster start above the current time in microseconds. That time must be
			// read after the old cluster has stopped, so each attempt reads it again, as part of the options.
			s.options, err = flags.options(cmd)
			if err != nil {
				return err
			}
			return s.attempt(ctx, c)
		})
	})
	return cmd
}

// permanentf returns an error that fails the Job without retries.
func permanentf(format string, args ...any) error {
	return &exitError{exitUsage, fmt.Errorf(format, args...)}
}

// attempt takes the next steps of the setup. It returns nil only when the setup is complete, and is
// called again after any error that is not permanent.
func (s *releaseSetup) attempt(ctx context.Context, c clusterClient) error {
	// statusErr is handled after checkCurrent, so that an outdated Job ends even if the cluster is down.
	status, statusErr := s.leaderStatus(ctx, c)
	if err := s.checkCurrent(ctx); err != nil {
		return err
	}
	if statusErr != nil {
		return statusErr
	}

	if awaitsInit(status) { // the volumes are empty
		if err := s.initialize(ctx, c); err != nil {
			return err
		}
		return errors.New("the new cluster is starting") // the next attempt continues below
	}

	if err := s.complete(ctx, c, status); err != nil {
		return err
	}
	if err := s.shrink(ctx, c); err != nil {
		return err
	}
	for i := range s.replicas {
		if !isVoter(status, s.pod(i)) {
			return fmt.Errorf("%s is not a voter yet: see the log of its join container", s.pod(i))
		}
	}
	return s.showMembers(ctx, c)
}

func (s *releaseSetup) pod(ordinal int) string { return fmt.Sprintf("%s-%d", s.release.Name, ordinal) }

// origin returns the origin that the current values describe.
func (s *releaseSetup) origin() string {
	switch {
	case s.file != "":
		return "restore." + filepath.Base(s.file)
	case s.lostCluster != "":
		return "restore-empty." + s.lostCluster
	}
	return originInit
}

// checkCurrent returns an error unless this Job belongs to the current version of the StatefulSet, which names its
// Job in an annotation. If it names another, there are two cases. Either the StatefulSet has not been updated yet,
// and this Job has to wait, or a later upgrade has replaced this Job, whose values are now outdated.
func (s *releaseSetup) checkCurrent(ctx context.Context) error {
	job, err := s.release.SetupJob(ctx)
	switch {
	case err != nil:
		return err
	case job == s.job:
		s.wasCurrent = true
		return nil
	case s.wasCurrent:
		return permanentf("superseded by Job %s", job)
	default:
		return fmt.Errorf("the StatefulSet belongs to Job %s", job)
	}
}

// leaderStatus returns the status of the leader, or of an empty node if it finds no cluster.
func (s *releaseSetup) leaderStatus(ctx context.Context, c clusterClient) (client.Status, error) {
	ctx, cancel := s.withTimeout(ctx)
	defer cancel()
	v, err := s.queryCluster(ctx, c)
	if err != nil {
		return v.Status, err
	}
	if awaitsInit(v.Status) {
		return v.Status, nil
	}
	if !v.hasLeader() {
		return client.Status{}, fmt.Errorf("cluster %s has no leader", v.ClusterID)
	}
	status, err := s.queryEndpoint(ctx, v.leader().APIAddr)
	// The first log entry sets MaxKeys, and says whether the cluster waits for a restore. Until the leader has
	// applied that entry, status.Restoring cannot be trusted.
	if err == nil && status.MaxKeys == 0 {
		err = fmt.Errorf("the leader of cluster %s has not applied its first entry", v.ClusterID)
	}
	return status, err
}

// initialize creates a cluster on empty volumes, if the record allows it.
func (s *releaseSetup) initialize(ctx context.Context, c clusterClient) error {
	origin := s.origin()
	// A dry run returns the ID that the cluster will have.
	req := lease.InitRequest{AwaitRestore: origin != originInit, DryRun: true}
	if !req.AwaitRestore {
		req.EpochFloor = s.epochFloor
	}

	proposed, err := s.requestInit(ctx, c, req)
	if err != nil {
		return err
	}
	if proposed.Existed {
		return nil
	}
	clusters, recordExists, err := s.release.Clusters(ctx)
	if err != nil {
		return err
	}

	recordedID := clusters[origin]
	switch {
	case recordedID == proposed.ClusterID:
	// An interrupted attempt has recorded this very cluster.
	case origin == originInit && recordExists:
		return permanentf("the volumes are empty, but ConfigMap %s records an earlier cluster, "+
			"whose epochs a new one would reuse: set backup.restore or backup.restoreEmpty",
			s.release.RecordName())
	case recordedID != "":
		return permanentf("the volumes are empty, but this restore has already created cluster %s: "+
			"restore a newer backup, or delete the entry %s from ConfigMap %s",
			recordedID, origin, s.release.RecordName())
	}

	// Do not create a cluster for a restore that cannot succeed.
	if req.AwaitRestore {
		if _, err := s.planRestore(); err != nil {
			return err
		}
	}
	// The dry run may have waited long for other pods, so check again that this Job has not been replaced.
	if err := s.checkCurrent(ctx); err != nil {
		return err
	}

	if err := s.recordJump(ctx, clusters, proposed.ClusterID); err != nil {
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

// recordJump records the restore's --jump for the cluster with that id. The jump is how far the new epochs start
// above the backup's highest epoch, at least.
//
// A jump can be left over in the chart's values from an earlier restore, and would then repeat the epochs of the
// cluster that was restored with it. So recordJump fails unless the jump exceeds those of all other clusters.
func (s *releaseSetup) recordJump(ctx context.Context, clusters map[string]string, id string) error {
	if s.options.Jump == 0 {
		return nil
	}
	for entry, cluster := range clusters {
		var jump uint64
		_, err := fmt.Sscanf(entry, "jump.%d", &jump)
		isJumpEntry := err == nil
		if isJumpEntry && cluster != id && jump >= s.options.Jump {
			return permanentf("cluster %s was restored with --jump %d, and this one could repeat its epochs: "+
				"raise it in backup.restoreArgs above every epoch granted since",
				cluster, jump)
		}
	}
	return s.release.Record(ctx, kube.Cluster{Origin: fmt.Sprint("jump.", s.options.Jump), ID: id})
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

// complete does what remains once a cluster is running. It recreates the record if somebody has deleted it, and
// runs or resumes the restore that the values ask for.
func (s *releaseSetup) complete(ctx context.Context, c clusterClient, status client.Status) error {
	clusters, recordExists, err := s.release.Clusters(ctx)
	if err == nil && !recordExists {
		err = s.release.Record(ctx, kube.Cluster{Origin: originInit, ID: status.ClusterID})
	}
	if err != nil {
		return err
	}

	origin := s.origin()
	wantsRestore := origin != originInit
	recorded := clusters[origin] != ""
	// Restoring stays set after a finished restore, while the cluster waits for old leases to expire. HoldOff is
	// the rest of that wait.
	incomplete := status.Restoring && status.HoldOff == 0
	// A Helm rollback can bring back the values of an earlier cluster, whose restore must not be repeated.
	forOtherCluster := recorded && clusters[origin] != status.ClusterID
	switch {
	case incomplete && (!wantsRestore || forOtherCluster):
		return permanentf("the restore of cluster %s is incomplete: set its backup values again", status.ClusterID)
	case !wantsRestore:
		return nil
	case recorded && !incomplete:
		return nil // the restore is done, and its file may be gone by now
	}

	if err := s.restore(ctx, c); err != nil {
		return err
	}
	if recorded {
		return nil
	}
	return s.release.Record(ctx, kube.Cluster{Origin: origin, ID: status.ClusterID})
}

// planRestore prepares the restore that the values ask for, without contacting the cluster.
func (s *releaseSetup) planRestore() (restore *backup.Restore, err error) {
	switch {
	case s.file != "":
		restore, err = backup.Prepare(s.file, s.options)
	case s.epochFloor >= max(s.options.Jump, uint64(s.options.Now.UnixMicro())):
		// Without a backup, epochs start above the jump or the time in microseconds, whichever is higher. The lost
		// cluster started above epochFloor, so its epochs could be repeated.
		err = fmt.Errorf("epochFloor %d is ahead of the clock: "+
			"add a --jump above every epoch granted so far to backup.restoreArgs",
			s.epochFloor)
	default:
		restore, err = backup.PrepareEmpty(s.lostCluster, s.options)
	}
	if err != nil {
		return nil, permanentf("cannot restore: %w", err)
	}
	return restore, nil
}

// restore sends the restore to the cluster. Without a backup, the cluster keeps its current settings.
func (s *releaseSetup) restore(ctx context.Context, c clusterClient) error {
	restore, err := s.planRestore()
	if err == nil && s.file == "" {
		err = s.keepSettings(ctx, c, restore)
	}
	if err != nil {
		return err
	}
	result, err := s.runRestore(ctx, c, restore)
	if _, rejected := errors.AsType[*lease.RestoreError](err); rejected {
		return permanentf("%w; a restore needs empty volumes", err)
	}
	if err == nil {
		result.print(s.stdout)
	}
	return err
}

// shrink removes the members whose pods no longer exist after a scale-down. Removing a node that is not a member
// does nothing. It then deletes their volumes, because a later scale-up could not start a node on the data of a
// removed member. It returns an error until the volumes are gone.
func (s *releaseSetup) shrink(ctx context.Context, c clusterClient) error {
	for i := s.replicas; i < maxReplicas; i++ {
		if err := s.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberRemove, ID: s.pod(i)}); err != nil {
			return err
		}
	}
	var notGoneErr error
	for i := s.replicas; i < maxReplicas; i++ {
		gone, err := s.release.DeleteVolume(ctx, s.pod(i))
		if err != nil {
			return err
		}
		if !gone {
			notGoneErr = fmt.Errorf("the volume of %s is being deleted", s.pod(i))
		}
	}
	return notGoneErr
}
