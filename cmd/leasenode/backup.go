package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/admin/inspect"
	"github.com/leasenode/leasenode/internal/base/quote"
)

// This file has "backup save" and "backup inspect". Package backup reads, writes and verifies the files.

func (a *app) backupCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Save, inspect and restore backups",
		Long: `Save, inspect and restore backups. A backup contains all keys, epochs and settings. A
restored cluster never reuses an epoch of the old one.

See docs/operations/backup-restore.md.`,
		Example: "  leasenode backup save leasenode.backup\n  leasenode backup inspect leasenode.backup\n" +
			"  leasenode init --restore leasenode.backup",
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		a.backupSaveCommand(),
		a.backupInspectCommand(),
		a.backupRestoreCommand(),
		a.backupEndHoldOffCommand(),
	)
	return cmd
}

func (a *app) backupSaveCommand() *cobra.Command {
	var fromDir string
	var keep int
	cmd := &cobra.Command{
		Use:   "save FILE",
		Short: "Save a backup to a file",
		Long: `Save and verify a backup that includes every write acknowledged so far. FILE is replaced
atomically; use "-" for standard output. If FILE is a directory, the backup is named
after the cluster and the time, and --keep deletes the cluster's oldest backups.

The first available endpoint produces the backup, so list a follower first to spare the
leader. --timeout limits the time without progress. After quorum loss, use --from-dir.

Protect backups like data directories: anyone who can read one can take over leases.`,
		Example: `  leasenode backup save leasenode.backup
  leasenode backup save /backups --keep 14
  leasenode backup save - | ssh backup-host 'cat > leasenode.backup'
  leasenode backup save saved.backup --from-dir /var/lib/leasenode`,
		Args: arguments{what: "FILE", min: 1, max: 1}.check,
	}

	cmd.Flags().StringVar(&fromDir, "from-dir", "", "back up the data directory of a stopped node")
	cmd.Flags().IntVar(&keep, "keep", 0, "number of backups to retain if FILE is a directory (default: all)")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if err := checkKeep(args[0], keep); err != nil {
			return err
		}
		if fromDir != "" {
			return a.saveBackup(args[0], keep, func(w io.Writer) error { return inspect.WriteBackup(ctx, fromDir, w) })
		}
		return a.withCluster(func(c clusterClient) error {
			return a.saveBackup(args[0], keep, func(w io.Writer) error { return a.downloadBackup(ctx, c, w) })
		})
	})
	return cmd
}

// downloadBackup writes a backup of the cluster to w. It fails if no data arrives for too long.
func (a *app) downloadBackup(ctx context.Context, c clusterClient, w io.Writer) error {
	ctx, progressed, cancel := a.withIdleTimeout(ctx)
	defer cancel()
	return c.Backup(ctx, writerFunc(func(b []byte) (int, error) {
		progressed()
		return w.Write(b)
	}))
}

// writerFunc turns a function into an [io.Writer].
type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// withIdleTimeout returns a context that is canceled when progressed has not been called for
// --timeout (30s if unset).
func (a *app) withIdleTimeout(ctx context.Context) (_ context.Context, progressed func(), cancel context.CancelFunc) {
	limit := a.timeoutOr(30 * time.Second)
	ctx, end := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { end(&timeoutError{limit}) })
	progressed = func() { timer.Reset(limit) }
	cancel = func() {
		timer.Stop()
		end(nil)
	}
	return ctx, progressed, cancel
}

// checkKeep validates --keep for a backup that is saved to path.
func checkKeep(path string, keep int) error {
	switch {
	case keep < 0:
		return usagef("--keep must not be negative, got %d", keep)
	case keep > 0 && !isDir(path):
		return usagef("--keep requires a directory, but %q is not one", path)
	}
	return nil
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// saveBackup has write produce a backup, stores it at path, and prints a summary. path is a file, a directory, or
// "-" for standard output. In a directory, only the newest keep backups remain, or all if keep is 0.
func (a *app) saveBackup(path string, keep int, write func(io.Writer) error) error {
	var size atomic.Int64
	writeAndCount := func(w io.Writer) error {
		return write(writerFunc(func(b []byte) (int, error) {
			size.Add(int64(len(b)))
			return w.Write(b)
		}))
	}
	if path == "-" || a.isStdout(path) {
		summary, err := backup.Verify(a.stdout, writeAndCount) // checks the backup while it passes through
		if err == nil {
			a.notice("saved a backup of %d keys, %s", summary.Keys, bytesText(size.Load()))
		}
		return err
	}

	var summary backup.Summary
	var err error
	if isDir(path) {
		path, summary, err = backup.SaveIn(path, keep, writeAndCount)
	} else {
		summary, err = backup.Save(path, writeAndCount)
	}
	if err != nil {
		return err
	}
	return a.showBackup(summary, fmt.Sprintf("saved %s, %s\n\n", path, bytesText(size.Load())))
}

// isStdout reports whether path is standard output, where a summary would corrupt the backup.
func (a *app) isStdout(path string) bool {
	file, ok := a.stdout.(*os.File)
	if !ok {
		return false
	}
	stdout, _ := file.Stat() // SameFile is false for nil
	named, _ := os.Stat(path)
	return os.SameFile(stdout, named)
}

func bytesText(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

func (a *app) backupInspectCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "inspect FILE",
		Short: "Verify and describe a backup",
		Long: "Verify the integrity of a backup, and show its origin and a summary of its contents.\n" +
			`Use "-" for standard input.`,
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
		created := s.Created.In(a.zone).Format(time.DateTime + " MST")
		fmt.Fprint(w, heading)
		writeColumns(w, [][]string{
			{"cluster", quote.Cell(s.ClusterID)},
			{"saved", fmt.Sprintf("%s by node %s", created, quote.Cell(s.Node))},
			{"state", fmt.Sprintf("log index %d, digest %s", s.Index, shortDigest(s.Digest))},
			{"keys", fmt.Sprintf("%d, %d held", s.Keys, s.Held)},
			{"sessions", fmt.Sprint(s.Sessions)},
			{"epochs", fmt.Sprintf("highest %d, base %d", s.HighestEpoch, s.BaseEpoch)},
			{"longest ttl", roundedDuration(time.Duration(s.LongestTTLMS) * time.Millisecond)},
		})
	})
}
