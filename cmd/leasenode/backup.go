package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/app/backup"
	"github.com/leasenode/leasenode/internal/app/inspect"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) backupCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Save, inspect and restore backups",
		Long: `Save, inspect and restore backups of a cluster. A backup has all keys, epochs and settings.
After a restore no epoch that the old cluster has granted is granted again. The
documentation on backups says what to do when disks are lost.`,
		Example: "  leasenode backup save leasenode.backup\n  leasenode backup inspect leasenode.backup\n  leasenode backup restore leasenode.backup",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.backupSaveCommand(), a.backupInspectCommand(), a.backupRestoreCommand(), a.backupEndHoldOffCommand())
	return cmd
}

func (a *app) backupSaveCommand() *cobra.Command {
	var fromDir string
	var keep int
	cmd := &cobra.Command{
		Use:   "save FILE",
		Short: "Save a backup of the cluster to a file",
		Long: `Save a backup of the cluster to FILE, or to standard output if it is "-". The backup is
verified, and FILE appears when it is complete. It has everything that was acknowledged
before the command. The first of --endpoints that can makes it, while it serves: name a
follower there to spare the leader.

If FILE is a directory, the backup gets a name there with the cluster and the time. With
--keep 14, the oldest ones of the cluster are then deleted, until 14 are left.

With --from-dir it is made from the data directory of a stopped node, without a cluster:
for when most disks are lost.

A backup lets its reader take over leases, as the data directory of a node does: keep it
from others. --timeout is how long the command waits for more data.`,
		Example: `  leasenode backup save leasenode.backup
  leasenode backup save /backups --keep 14
  leasenode backup save - | ssh backup-host 'cat > leasenode.backup'
  leasenode backup save saved.backup --from-dir /var/lib/leasenode`,
		Args: arguments{what: "FILE", min: 1, max: 1}.check,
	}
	cmd.Flags().StringVar(&fromDir, "from-dir", "", "data directory of a stopped node, in place of a cluster")
	cmd.Flags().IntVar(&keep, "keep", 0, "how many backups of the cluster to keep in the directory FILE (default: all)")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if err := checkKeep(args[0], keep); err != nil {
			return err
		}
		if fromDir != "" {
			return a.saveBackup(args[0], keep, func(w io.Writer) error { return inspect.WriteBackup(ctx, fromDir, w) })
		}
		return a.withCluster(func(c clusterClient) error {
			return a.saveBackup(args[0], keep, func(w io.Writer) error {
				ctx, progressed, cancel := a.whileProgressing(ctx)
				defer cancel()
				return c.Backup(ctx, writerFunc(func(b []byte) (int, error) {
					progressed()
					return w.Write(b)
				}))
			})
		})
	})
	return cmd
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// whileProgressing returns a context that ends when progressed was not called for --timeout, 30 s
// unless it is given.
func (a *app) whileProgressing(ctx context.Context) (_ context.Context, progressed func(), cancel context.CancelFunc) {
	limit := a.timeoutOr(30 * time.Second)
	ctx, end := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { end(&timeoutError{limit}) })
	return ctx, func() { timer.Reset(limit) }, func() { timer.Stop(); end(nil) }
}

func checkKeep(path string, keep int) error {
	switch {
	case keep < 0:
		return usagef("--keep is %d: it must not be negative", keep)
	case keep > 0 && !isDir(path):
		return usagef("--keep is for a directory of backups, and there is no directory %q", path)
	}
	return nil
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// saveBackup saves what write writes, and describes it. If path is a directory, it keeps so many
// backups there.
func (a *app) saveBackup(path string, keep int, write func(io.Writer) error) error {
	var size atomic.Int64
	counted := func(w io.Writer) error {
		return write(writerFunc(func(b []byte) (int, error) {
			size.Add(int64(len(b)))
			return w.Write(b)
		}))
	}
	if path == "-" {
		b, err := backup.Verify(a.stdout, counted)
		if err == nil {
			a.notice("saved a backup of %d keys, %s", b.Keys, bytesText(size.Load()))
		}
		return err
	}
	var b backup.Summary
	var err error
	if isDir(path) {
		path, b, err = backup.SaveIn(path, keep, counted)
	} else {
		b, err = backup.Save(path, counted)
	}
	if err != nil {
		return err
	}
	return a.showBackup(b, fmt.Sprintf("saved %s, %s\n\n", path, bytesText(size.Load())))
}

func bytesText(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

func (a *app) backupInspectCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "inspect FILE",
		Short:   "Verify and describe a backup",
		Long:    "Verify a whole backup, and show where it comes from and what it has.",
		Example: "  leasenode backup inspect leasenode.backup -o json",
		Args:    arguments{what: "FILE", min: 1, max: 1}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			b, err := backup.Read(args[0])
			if err != nil {
				return err
			}
			return a.showBackup(b, "")
		}),
	}
}

func (a *app) showBackup(s backup.Summary, heading string) error {
	return a.show(s, func(w io.Writer) {
		fmt.Fprint(w, heading)
		columns(w, [][]string{
			{"cluster", quote.Cell(s.ClusterID)},
			{"saved", fmt.Sprintf("%s by node %s", s.Created.In(a.zone).Format(time.DateTime+" MST"), quote.Cell(s.Node))},
			{"state", fmt.Sprintf("log index %d, digest %s", s.Index, shortDigest(s.Digest))},
			{"keys", fmt.Sprintf("%d, %d held", s.Keys, s.Held)},
			{"epochs", fmt.Sprintf("highest %d, base %d", s.HighestEpoch, s.BaseEpoch)},
			{"longest ttl", length(time.Duration(s.LongestTTLMS) * time.Millisecond)},
		})
	})
}

func (a *app) backupRestoreCommand() *cobra.Command {
	var jump uint64
	var holdOff time.Duration
	var nobodyLeft bool
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a backup into a new cluster",
		Long: `Restore a backup into a new cluster that has never granted anything; any other is refused.
If the command is interrupted, repeat it with the same file and flags: it goes on where it
was. Stop all nodes of the old cluster first: a restore does not stop them. Do not pass the
old ID in --cluster-id or LEASENODE_CLUSTER_ID.

All keys come back, free. Their epochs, and those of all other keys, continue above the
present time in microseconds. So no fencing token of the old cluster is granted again, not
even one that it granted after the backup, and none of a cluster that was restored before.
If --jump ever moved epochs ahead of the clock, use it in every later restore.

The new cluster then grants nothing for the hold-off: processes that own keys of the old
cluster stop meanwhile, at the end of their leases. By default that is the longest ttl
that the old cluster had granted before the backup, and at least a minute. A longer one
that it granted for the first time after the backup is not covered: there only the token
protects. Until the hold-off is over, an acquire is refused with the time that is left.
If the backup was saved during a hold-off, the default also covers the rest of that.
A TTL above the backup's max-ttl-ms counts only if its lease was still held.
"leasenode status" shows the time left, and "leasenode backup end-hold-off" ends it.`,
		Example: `  leasenode backup restore leasenode.backup
  leasenode backup restore leasenode.backup --no-holders-left`,
		Args: arguments{what: "FILE", min: 1, max: 1}.check,
	}
	cmd.Flags().Uint64Var(&jump, "jump", 0, "continue epochs at least this far above the highest one of the backup; once epochs are ahead of the clock, every later restore needs it")
	cmd.Flags().DurationVar(&holdOff, "hold-off", 0, "how long the new cluster grants nothing (default: the longest ttl of the old one, at least 1m)")
	cmd.Flags().BoolVar(&nobodyLeft, "no-holders-left", false, "grant leases at once: no process that owned a key of the old cluster runs any more")
	cmd.MarkFlagsMutuallyExclusive("hold-off", "no-holders-left")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		options := backup.Options{Jump: jump, Now: time.Now()}
		if cmd.Flags().Changed("hold-off") || nobodyLeft {
			options.HoldOff = &holdOff
		}
		return a.action(func(ctx context.Context, args []string) error { return a.restoreBackup(ctx, args[0], options) })(cmd, args)
	}
	return cmd
}

type restoreJSON struct {
	Keys      uint64 `json:"keys"`
	BaseEpoch uint64 `json:"base_epoch"`
	HoldOffMS int64  `json:"hold_off_ms"`
}

// restoreReport is how often a restore says how far it is.
const restoreReport = 5 * time.Second

func (a *app) restoreBackup(ctx context.Context, path string, o backup.Options) error {
	restore, err := backup.Prepare(path, o)
	if err != nil {
		return err
	}
	return a.withCluster(func(c clusterClient) error {
		ctx, progressed, cancel := a.whileProgressing(ctx)
		defer cancel()
		reported, steps := time.Now(), 0
		progress, err := restore.Run(ctx, c, func(p lease.RestoreProgress) {
			progressed()
			steps++
			if time.Since(reported) > restoreReport {
				reported = time.Now()
				a.notice("restored %d of %d keys", p.Keys, restore.Keys)
			}
		})
		if steps > 0 {
			err = asPartlyDone(err)
		}
		if err != nil && (isUnanswered(err) || errors.Is(err, context.Canceled)) {
			return fmt.Errorf("%w; %d of %d keys are restored: repeat the command to go on", err, progress.Keys, restore.Keys)
		}
		if err != nil {
			return err
		}
		if steps == 1 {
			a.notice("this backup was restored here before: nothing has changed now")
		}
		result := restoreJSON{Keys: progress.Keys, BaseEpoch: progress.BaseEpoch, HoldOffMS: progress.HoldOff.Milliseconds()}
		return a.show(result, func(w io.Writer) { printRestored(w, result, progress.HoldOff) })
	})
}

func printRestored(w io.Writer, r restoreJSON, holdOff time.Duration) {
	fmt.Fprintf(w, "the backup is restored: %d keys, all of which continue after epoch %d\n", r.Keys, r.BaseEpoch)
	if holdOff > 0 {
		fmt.Fprintf(w, "nothing is granted for another %s, until the owners of the old cluster have stopped; an owner with a longer ttl may go on, and then only the epoch protects\n", length(holdOff))
	}
}
