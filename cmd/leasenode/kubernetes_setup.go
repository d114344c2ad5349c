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

// releaseSetup is the Helm chart's setup Job. It brings the cluster of a Helm release to the state that the chart's
// values describe, which reach it as flags. Start reading at [releaseSetup.attempt]. Its two main steps are in
// kubernetes_init.go and kubernetes_restore.go.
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
	cmd.Flags().Uint64Var(&s.epochFloor, "epoch-floor", 0, "start all epochs above this number, and above the clock")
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
		// converge() repeats this function until it succeeds, or returns an error from permanentf().
		return a.converge(ctx, func(c clusterClient) (err error) {
			// The options include the current time, from which a restore derives its epochs. That time must be later than the
			// last grant of the old cluster, so each attempt reads it again.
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

	if err := s.ensureRestored(ctx, c, status); err != nil {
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
	if err == nil && !hasAppliedFirstEntry(status) {
		err = fmt.Errorf("the leader of cluster %s has not applied its first entry", v.ClusterID)
	}
	return status, err
}

// hasAppliedFirstEntry reports whether a node has applied the first log entry, which sets MaxKeys. That entry
// also says whether the cluster waits for a restore, so status.Restoring cannot be trusted until then.
func hasAppliedFirstEntry(status client.Status) bool { return status.MaxKeys != 0 }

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
