package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// initJSON is the output of init.
type initJSON struct {
	ClusterID  string       `json:"cluster_id"`
	EpochFloor uint64       `json:"epoch_floor"`
	Existed    bool         `json:"existed"`
	Restore    *restoreJSON `json:"restore,omitempty"`
}

func (a *app) initCommand() *cobra.Command {
	var epochFloor uint64
	var backupFile string
	var restoreEmpty bool
	var flags restoreFlags
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Bootstrap a new cluster",
		Long: `Bootstrap a cluster from nodes that run "leasenode serve" with the same --cluster and empty
data directories. List those nodes in --endpoints; the command waits up to --timeout for
them to run, and then to be healthy. It requires the admin permission and is safe to retry
with the same flags. If a node belongs to another cluster or is joining one, nothing
changes.

Epochs start above the current time in microseconds, and so above those of an earlier
cluster, unless they were ahead of the clock. The new cluster grants leases immediately, so
only fencing stops an earlier one's holders. Use "leasenode member replace" for a lost disk.

Use --restore to replace a lost cluster, after stopping all of its nodes. The new cluster
grants nothing until the backup is restored and the hold-off has ended, even if init is
interrupted: rerun it to resume. Running clients then continue. See "leasenode backup
restore --help" for epochs and the hold-off. Without a backup, use --restore-empty with
--hold-off or --no-holders-left, and pass the lost cluster's ID in --cluster-id so that its
clients continue.

Use --epoch-floor if your resources have seen higher fencing tokens from another system, or
if you need small epochs. Nothing verifies that number.`,
		Example: "  leasenode init --endpoints 10.0.0.1:7201,10.0.0.2:7201,10.0.0.3:7201\n" +
			"  leasenode init --restore leasenode.backup",
		Args: noArguments,
	}

	cmd.Flags().Uint64Var(&epochFloor, "epoch-floor", 0, "start all epochs above this number, instead of the clock")
	cmd.Flags().Bool("above-clock", false, "start all epochs above the current time in microseconds, which is the default")
	cmd.Flags().StringVar(&backupFile, "restore", "", "create the cluster from this backup file")
	cmd.Flags().BoolVar(&restoreEmpty, "restore-empty", false, "replace a lost cluster that has no backup")
	cmd.MarkFlagsMutuallyExclusive("epoch-floor", "above-clock", "restore", "restore-empty")
	flags.register(cmd)

	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		options, err := flags.options(cmd)
		switch {
		case err != nil:
			return err
		case backupFile != "" || restoreEmpty:
			return a.initAndRestore(ctx, backupFile, options)
		case flags != restoreFlags{}: // one of them is set
			return usagef("--jump, --hold-off and --no-holders-left require --restore or --restore-empty")
		case cmd.Flags().Changed("epoch-floor"):
			return a.initCluster(ctx, lease.InitRequest{EpochFloor: epochFloor})
		}
		return a.initCluster(ctx, initAboveClock(options.Now))
	})
	return cmd
}

// clockEpoch returns t in microseconds since 1970, which grows faster than any key's epoch.
func clockEpoch(t time.Time) uint64 { return uint64(max(0, t.UnixMicro())) }

// initAboveClock returns the request of an init without an epoch floor. Empty nodes may have lost a cluster of which
// nothing else is left, so the new one starts above the clock, as after a restore.
func initAboveClock(now time.Time) lease.InitRequest {
	return lease.InitRequest{EpochFloor: clockEpoch(now), AnyExistingFloor: true}
}

// initCluster creates a cluster without keys.
func (a *app) initCluster(ctx context.Context, req lease.InitRequest) error {
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.withTimeout(ctx)
		defer cancel()
		result, err := c.Init(ctx, req)
		if err != nil {
			return err
		}
		if !result.Existed {
			a.awaitHealthy(ctx)
		}
		floor := result.EpochFloor
		output := initJSON{ClusterID: result.ClusterID, EpochFloor: floor, Existed: result.Existed}
		return a.show(output, func(w io.Writer) {
			text := initText(result)
			if !result.Existed || floor > 0 { // an existing cluster may have higher epochs from a restore
				text += fmt.Sprintf(", with epoch floor %d", floor)
			}
			fmt.Fprintln(w, text)
		})
	})
}

// awaitHealthy waits until every endpoint reports all members as healthy, so that the next command does not find them
// still starting. The cluster exists either way, so it only prints a notice if ctx ends first.
func (a *app) awaitHealthy(ctx context.Context) {
	isUnhealthy := func(m client.Member) bool { return !m.Healthy }
	for _, endpoint := range a.endpoints {
		for {
			status, err := a.queryEndpoint(ctx, endpoint)
			if err == nil && status.Leader != "" && !slices.ContainsFunc(status.Members, isUnhealthy) {
				break
			}
			select {
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
				a.notice(`leasenode: not all nodes are healthy yet; %s`, a.remedy(true))
				return
			}
		}
	}
}

// initAndRestore replaces a lost cluster. It first creates a cluster that grants nothing until a restore has
// finished, and then restores the backup in file. For --restore-empty, file is "", and the restore has no keys: it
// only raises the epochs, and makes the cluster wait for old leases to expire.
func (a *app) initAndRestore(ctx context.Context, file string, options backup.Options) error {
	restore, err := a.prepareRestore(file, options)
	if err != nil {
		return err
	}
	defer restore.Close()
	var result lease.InitResult
	// withCluster accepts only the cluster with the ID a.clusterID. Here --cluster-id names the lost cluster, so
	// accept any for Init, and then only the one that Init has returned.
	a.clusterID = ""
	err = a.withCluster(func(c clusterClient) (err error) {
		ctx, cancel := a.withTimeout(ctx)
		defer cancel()
		result, err = c.Init(ctx, lease.InitRequest{AwaitRestore: true})
		return err
	})
	if err != nil {
		return err
	}
	a.clusterID = result.ClusterID
	err = a.withCluster(func(c clusterClient) error {
		if file == "" {
			if err := a.keepSettings(ctx, c, restore); err != nil {
				return err
			}
		}
		restored, err := a.runRestore(ctx, c, restore)
		if err != nil {
			return err
		}
		output := initJSON{ClusterID: result.ClusterID, Existed: result.Existed, Restore: &restored}
		return a.show(output, func(w io.Writer) {
			fmt.Fprintln(w, initText(result))
			restored.print(w)
		})
	})
	return asPartial(err)
}

// prepareRestore verifies the backup in file. If file is "", it prepares a restore without keys, for the lost
// cluster that --cluster-id names.
func (a *app) prepareRestore(file string, options backup.Options) (*backup.Restore, error) {
	if file != "" {
		return backup.Prepare(file, options)
	}
	if a.clusterID != "" {
		if err := protocol.ValidateClusterID(a.clusterID); err != nil {
			return nil, err
		}
	}
	return backup.PrepareEmpty(a.clusterID, options)
}

// keepSettings copies the cluster's current settings into restore. A restore replaces the settings, so one without
// a backup would otherwise discard those from the nodes' flags, such as --max-keys.
func (a *app) keepSettings(ctx context.Context, c clusterClient, restore *backup.Restore) error {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	settings, err := c.Settings(ctx)
	if err != nil {
		return fmt.Errorf("%w; rerun the command to resume", err)
	}
	return restore.UseSettings(settings)
}

func initText(r lease.InitResult) string {
	if r.Existed {
		return fmt.Sprintf("cluster %s was already initialized", r.ClusterID)
	}
	return fmt.Sprintf("cluster %s is initialized", r.ClusterID)
}
