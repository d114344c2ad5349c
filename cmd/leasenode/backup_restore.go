package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/lease"
)

// This file has "backup restore", and the parts of it that "init" and "kubernetes setup" share.
//
// A backup lacks whatever the old cluster granted after it was taken, so a restore takes two precautions. New
// epochs start above a "base epoch", which is meant to exceed every epoch of the old cluster. And the new cluster
// grants nothing during a "hold-off", in which the leases of the old cluster expire.

func (a *app) backupRestoreCommand() *cobra.Command {
	var flags restoreFlags
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a backup into a new cluster",
		Long: `Restore a backup into a running cluster that has never granted a lease, and is from
"leasenode dev" or "leasenode init --epoch-floor 0". The clients of the backup's cluster do
not switch to it: to replace a lost cluster, use "leasenode init --restore". To resume an
interrupted restore, rerun it with the same file and flags.

All keys are restored as free. Epochs continue above the current time in microseconds, so
no fencing token is reused, even one granted after the backup. Once --jump has moved
epochs ahead of the clock, every later restore needs it too.

The cluster then rejects acquires for a hold-off period, so that old leases can expire.
The default is the longest TTL granted before the backup, at least 1m, and covers any
hold-off in progress at that time. A TTL above the backup's max-ttl-ms counts only if its
lease was still held. Only fencing protects against a longer TTL first granted after the
backup. "leasenode status" shows the time left; "leasenode backup end-hold-off" skips it.`,
		Example: `  leasenode backup restore leasenode.backup
  leasenode backup restore leasenode.backup --no-holders-left`,
		Args: arguments{what: "FILE", min: 1, max: 1}.check,
	}

	flags.register(cmd)

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		options, err := flags.options(cmd)
		if err != nil {
			return err
		}
		options.Trial = true // the backup's cluster may still be running
		restore, err := backup.Prepare(args[0], options)
		if err != nil {
			return err
		}
		defer restore.Close()
		return a.withCluster(func(c clusterClient) error {
			result, err := a.runRestore(ctx, c, restore)
			if err != nil {
				return err
			}
			a.notice(`clients of the backup's cluster do not switch to this one; for that, use "leasenode init --restore"`)
			return a.show(result, result.print)
		})
	})
	return cmd
}

// restoreFlags are the flags that init and backup restore share.
type restoreFlags struct {
	jump          uint64
	holdOff       time.Duration
	noHoldersLeft bool
}

func (f *restoreFlags) register(cmd *cobra.Command) {
	cmd.Flags().Uint64Var(&f.jump, "jump", 0, "minimum increase over the backup's highest epoch")
	cmd.Flags().DurationVar(&f.holdOff, "hold-off", 0,
		"how long to reject acquires (default: the backup's longest TTL, at least 1m; no default without a backup)")
	cmd.Flags().BoolVar(&f.noHoldersLeft, "no-holders-left", false,
		"skip the hold-off; confirms that all old holders have stopped")
	cmd.MarkFlagsMutuallyExclusive("hold-off", "no-holders-left")
}

// options converts the flags. It leaves HoldOff nil, which selects the default, unless --hold-off is given or
// --no-holders-left sets it to zero.
func (f *restoreFlags) options(cmd *cobra.Command) (backup.Options, error) {
	options := backup.Options{Jump: f.jump, Now: time.Now()}
	if cmd.Flags().Changed("hold-off") || f.noHoldersLeft {
		if f.holdOff == 0 && !f.noHoldersLeft {
			return options, usagef("--hold-off must be positive; to skip the hold-off, use --no-holders-left")
		}
		options.HoldOff = &f.holdOff
	}
	return options, nil
}

type restoreJSON struct {
	Keys      uint64 `json:"keys"`
	BaseEpoch uint64 `json:"base_epoch"`
	HoldOffMS int64  `json:"hold_off_ms"`
}

// restoreReportInterval is how often a restore prints its progress.
const restoreReportInterval = 5 * time.Second

// runRestore sends a prepared restore to the cluster, and prints its progress.
//
// A restore is a series of requests, called steps: one begins it, others carry the keys, and one finishes it. If
// the cluster has finished this restore before, it says so at the first step, and no more are sent.
func (a *app) runRestore(ctx context.Context, c clusterClient, restore *backup.Restore) (restoreJSON, error) {
	ctx, progressed, cancel := a.withIdleTimeout(ctx)
	defer cancel()
	reportedAt := time.Now()
	stepsDone := 0
	progress, err := restore.Run(ctx, c, func(p lease.RestoreProgress) {
		progressed()
		stepsDone++
		if time.Since(reportedAt) > restoreReportInterval {
			reportedAt = time.Now()
			a.notice("restored %d of %d keys", p.Keys, restore.Keys)
		}
	})
	if stepsDone > 0 {
		err = asPartial(err)
	}
	if err != nil && (isUnavailable(err) || errors.Is(err, context.Canceled)) {
		return restoreJSON{}, fmt.Errorf("%w; restored %d of %d keys; rerun the command to resume",
			err, progress.Keys, restore.Keys)
	}
	if err != nil {
		return restoreJSON{}, err
	}
	alreadyRestored := stepsDone == 1
	if alreadyRestored {
		a.notice("this backup was already restored; nothing changed")
	}
	return restoreJSON{
		Keys:      progress.Keys,
		BaseEpoch: progress.BaseEpoch,
		HoldOffMS: progress.HoldOff.Milliseconds(),
	}, nil
}

func (r restoreJSON) print(w io.Writer) {
	fmt.Fprintf(w, "restored %d keys; epochs continue after %d\n", r.Keys, r.BaseEpoch)
	if holdOff := time.Duration(r.HoldOffMS) * time.Millisecond; holdOff > 0 {
		fmt.Fprintf(w, "hold-off: no leases are granted for another %s while old leases expire; "+
			"only fencing protects against holders with a longer TTL\n",
			roundedDuration(holdOff))
	}
}
