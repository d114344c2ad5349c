package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
	"github.com/leasenode/leasenode/internal/app/audit"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) auditCommand() *cobra.Command {
	var o auditOptions
	cmd := &cobra.Command{
		Use:   "audit [PREFIX]",
		Short: "Write every granted operation to a file or pipe",
		Long: `Write a line of JSON for each granted operation, of all keys or those with PREFIX, in log
order. With --follow, until interrupted; without, up to now.

A new trail begins now: "leasenode history" has what was before. One in a --file goes on
after its last line, so a trail has neither holes nor repeats, however often the command is
restarted. To go on with a trail that was written to a pipe, pass the last "position" of it
with --after.

Nodes keep only recent events. If the trail was not written for too long, a line with the
event "gap" says which operations may be missing. What the history still has of them
follows, marked as "recovered".`,
		Example: `  leasenode audit --follow --file /var/log/leasenode/audit.jsonl
  leasenode audit orders/ --follow --renewals=false | logger -t leases`,
		Args: arguments{what: "PREFIX", max: 1}.check,
	}
	flags := cmd.Flags()
	flags.BoolVar(&o.follow, "follow", false, "go on with what happens from now on")
	flags.StringVar(&o.file, "file", "", "file or named pipe to write to, instead of standard output")
	flags.StringVar(&o.after, "after", "", "begin after this position")
	flags.BoolVar(&o.renewals, "renewals", true, "also write renewals, which are most of all operations")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if len(args) > 0 {
			o.prefix = args[0]
		}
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

// auditMarkInterval is how long a trail has no line before one says how far it reaches.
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
		return a.writeTrail(ctx, c, o)
	}
	file, reached, err := audit.OpenFile(o.file, c.Filter)
	if other, ok := errors.AsType[*audit.SelectionError](err); ok {
		return usagef("%v", other)
	}
	if err != nil {
		return fmt.Errorf("open the trail: %w", err)
	}
	c.Begin = reached == (lease.Position{})
	if !c.Begin {
		if o.after != "" {
			_ = file.Close() // nothing was written
			return usagef("--after is given, but the trail in %s goes on after %s: omit --after, or name another file", o.file, reached)
		}
		c.After = reached
	}
	c.Log = file
	return errors.Join(a.writeTrail(ctx, c, o), file.Close())
}

func (a *app) writeTrail(ctx context.Context, c audit.Config, o auditOptions) error {
	return a.withCluster(func(cluster clusterClient) error {
		c.Source = auditSource{cluster, a}
		if continues := c.After != (lease.Position{}); continues || !o.follow {
			now, err := a.currentPosition(ctx, cluster)
			if err != nil || now == (lease.Position{}) {
				return err
			}
			if continues && (c.After.ClusterID != now.ClusterID || c.After.Index > now.Index) {
				return o.foreign(c.After, now)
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

// foreign returns the error for a trail that the cluster, which is at now, cannot go on with.
func (o auditOptions) foreign(after, now lease.Position) error {
	what := "--after"
	if o.after == "" {
		what = "the trail in " + o.file
	}
	return usagef("%s ends at %s, and this cluster is at %s: begin a new trail, in another file", what, after, now)
}

// currentPosition returns the position up to which everything has happened; zero if ctx has ended.
func (a *app) currentPosition(ctx context.Context, c clusterClient) (lease.Position, error) {
	for u, err := range a.updates(ctx, c, lease.WatchRequest{}) {
		if err != nil {
			return lease.Position{}, &readError{err}
		}
		return u.Position, nil
	}
	return lease.Position{}, nil
}

// auditSource is a cluster whose watches tell the user of outages.
type auditSource struct {
	clusterClient
	app *app
}

// Watch implements [lease.Watcher].
func (s auditSource) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return s.app.updates(ctx, s.clusterClient, req)
}
