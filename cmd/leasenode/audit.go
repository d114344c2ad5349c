package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/audit"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) auditCommand() *cobra.Command {
	var o auditOptions
	cmd := &cobra.Command{
		Use:   "audit",
		Short: "Write an audit log to a file or pipe",
		Long: `Write one JSON line per successful operation or expiry, in log order, for all keys or
those with --prefix. Without --follow, exit after catching up.

A new audit log starts at the current position; see "leasenode history" for older
operations. An existing --file resumes after its last line, without gaps or duplicates.
To resume a piped log, pass its last "position" to --after.

Nodes retain only recent events. If the log falls too far behind, a "gap" event records
the affected range, followed by the operations still in the history, marked "recovered".`,
		Example: `  leasenode audit --follow --file /var/log/leasenode/audit.jsonl
  leasenode audit --prefix orders/ --follow --renewals=false | logger -t leases`,
		Args: noArguments,
	}
	flags := cmd.Flags()
	flags.StringVar(&o.prefix, "prefix", "", "log only keys with this prefix")
	flags.BoolVar(&o.follow, "follow", false, "keep streaming new operations")
	flags.StringVar(&o.file, "file", "", "file or named pipe to append to (default: standard output)")
	flags.StringVar(&o.after, "after", "", "resume after this position")
	flags.BoolVar(&o.renewals, "renewals", true, "include renewals, except those of sessions")
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		if err := lease.ValidatePrefix(o.prefix); err != nil {
			return err
		}
		a.queueDiagnostics(a.printDropped)
		err := a.audit(ctx, o)
		if o.file == "" && errors.Is(err, syscall.EPIPE) { // as in "audit | head"
			return &exitError{code: lockrun.SignalCode(syscall.SIGPIPE)}
		}
		return err
	})
	return cmd
}

type auditOptions struct {
	prefix, file, after string
	follow, renewals    bool
}

// auditMarkInterval is how long an audit log can be idle before it records its position.
const auditMarkInterval = time.Minute

func (a *app) audit(ctx context.Context, o auditOptions) error {
	c := audit.Config{Log: a.stdout, Filter: audit.Filter{Prefix: o.prefix, Renewals: o.renewals}, MarkInterval: auditMarkInterval}
	if o.after != "" {
		after, err := lease.ParsePosition(o.after)
		if err != nil {
			return err
		}
		c.After = after
	}
	if o.file == "" {
		return a.writeAuditLog(ctx, c, o)
	}
	file, reached, err := audit.OpenFile(o.file, c.Filter)
	if other, ok := errors.AsType[*audit.FilterMismatchError](err); ok {
		return usagef("%v", other)
	}
	if err != nil {
		return fmt.Errorf("open audit log: %w", err)
	}
	c.Begin = reached == (lease.Position{})
	if !c.Begin {
		if o.after != "" {
			_ = file.Close() // nothing was written
			return usagef("the audit log in %s already resumes after %s: omit --after or use another file", o.file, reached)
		}
		c.After = reached
	}
	c.Log = file
	return errors.Join(a.writeAuditLog(ctx, c, o), file.Close())
}

func (a *app) writeAuditLog(ctx context.Context, c audit.Config, o auditOptions) error {
	return a.withCluster(func(cluster clusterClient) error {
		c.Source = auditSource{cluster, a}
		if continues := c.After != (lease.Position{}); continues || !o.follow {
			now, err := a.currentPosition(ctx, cluster)
			if err != nil || now == (lease.Position{}) {
				return err
			}
			if continues && (c.After.ClusterID != now.ClusterID || c.After.Index > now.Index) {
				return o.positionMismatch(c.After, now)
			}
			if !o.follow {
				c.Until = now.Index
			}
		}
		if err := audit.Follow(ctx, c); err != nil {
			return &readError{err}
		}
		return nil
	})
}

// positionMismatch returns the error for a position that is ahead of the cluster or belongs to
// another one.
func (o auditOptions) positionMismatch(after, now lease.Position) error {
	what := "--after"
	if o.after == "" {
		what = "the audit log in " + o.file
	}
	return usagef("%s ends at %s, but this cluster is at %s: start a new audit log in another file", what, after, now)
}

// currentPosition returns the cluster's latest position, or zero if ctx is canceled.
func (a *app) currentPosition(ctx context.Context, c clusterClient) (lease.Position, error) {
	for u, err := range a.updates(ctx, c, lease.WatchRequest{}) {
		if err != nil {
			return lease.Position{}, &readError{err}
		}
		return u.Position, nil
	}
	return lease.Position{}, nil
}

// auditSource is a client whose watches report outages to the user.
type auditSource struct {
	clusterClient
	app *app
}

// Watch implements [lease.Watcher].
func (s auditSource) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return s.app.updates(ctx, s.clusterClient, req)
}
