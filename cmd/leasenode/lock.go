package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) lockCommand() *cobra.Command {
	r := &lockCall{app: a}
	cmd := &cobra.Command{
		Use:   "lock KEY [flags] -- COMMAND ARG...",
		Short: "Run a command while holding the lease of a key",
		Long: `Wait in line (FIFO) for the key, acquire it, run COMMAND while the lease is held, and
release the key when COMMAND exits. COMMAND gets LEASENODE_KEY and LEASENODE_EPOCH in its
environment: make the resource that it writes to refuse a lower epoch.

With --at-least, the key stays taken for that long after the grant, even after lock has
exited, so a job that several hosts start runs once. With --slots N, up to N commands run
at a time, each under one of the keys KEY/0 to KEY/N-1, with LEASENODE_SLOT set.

lock renews the lease while COMMAND runs. If renewals fail until a fifth of --ttl before
the end of the lease, COMMAND is fenced: its process group gets SIGTERM, and SIGKILL if
it has not exited a tenth of --ttl before the end of the lease. If the lease is lost, the
group gets SIGKILL at once. The exit code is 4 in both cases. SIGINT, SIGTERM, SIGHUP,
SIGQUIT, SIGUSR1 and SIGUSR2 are forwarded to the group. Processes that COMMAND leaves
behind have a tenth of --ttl to exit; lock then kills them before it releases the key.

A second process, the guard, starts COMMAND and stops it in time, even if this process
is stopped (SIGSTOP) or killed (SIGKILL).

  Linux        covers all processes that COMMAND starts, including those that leave
               its process group, such as daemons. If this process and the guard are
               killed at the same time, COMMAND is killed, but not its children.
  other Unix   covers the process group. If this process and the guard are killed at
               the same time, COMMAND continues.
  Windows      not available.

Not covered: processes that others start for COMMAND (containers, services, remote
shells), processes of another user (sudo), and the time between the end of the lease and
the resume of a machine that was suspended or paused as a whole. In these cases only the
epoch protects the resource.

Exit codes: the exit code of COMMAND, or 128+n for signal n; 4 if it was fenced; 3 if the
key was held until --wait ended; 126 if COMMAND cannot be executed, 127 if it does not
exist; 2 usage, 5 unavailable. Progress is written to standard error; with --quiet, as
for cron, only problems.`,
		Example: `  leasenode lock backup -- pg_dump -f /backup/db.sql db
  leasenode lock nightly --at-least 5m --skip-if-held --quiet -- ./nightly.sh    in every crontab
  leasenode lock encode --slots 3 -- ./encode.sh    at most three at a time
  leasenode lock deploy --wait 0s -- ./deploy.sh    exit code 3 if somebody deploys now
  leasenode lock leader/web --ttl 30s -- sh -c 'serve --fencing-token "$LEASENODE_EPOCH"'`,
	}
	flags := cmd.Flags()
	flags.StringVar(&r.owner, "owner", "", "owner name shown to others (default HOST:PID:RANDOM)")
	flags.DurationVar(&r.ttl, "ttl", defaultTTL, "duration of the lease unless renewed: 100ms to 24h")
	flags.DurationVar(&r.wait, "wait", 0, "maximum time to wait for the key, and at least --timeout for the cluster to answer (default: no limit once the cluster has answered)")
	flags.BoolVar(&r.quiet, "quiet", false, "write to standard error only if something goes wrong; the exit code alone says that the key was held")
	flags.DurationVar(&r.atLeast, "at-least", 0, "keep the key taken for this long after the grant, up to 24h; changes the default of --wait to 0s")
	flags.BoolVar(&r.skipIfHeld, "skip-if-held", false, "exit silently with 0 instead of 3 if the key is held; changes the default of --wait to 0s")
	flags.IntVar(&r.slots, "slots", 0, fmt.Sprintf("acquire one of this many keys KEY/0, KEY/1, ...: 1 to %d (default: KEY itself)", holder.MaxSlots))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		a.running = true
		r.noLimit = !flags.Changed("wait") && r.atLeast == 0 && !r.skipIfHeld
		r.options = []holder.AcquireOption{holder.WithAtLeast(r.atLeast)}
		if flags.Changed("slots") {
			r.options = append(r.options, holder.WithSlots(r.slots))
		}
		var err error
		if r.key, r.command, err = splitAtDash(cmd.ArgsLenAtDash(), args); err != nil {
			return err
		}
		a.queueDiagnostics(a.printDropped)
		return r.result(r.run(cmd.Context()))
	}
	return cmd
}

// splitAtDash returns what precedes and follows the "--". The dash-th argument followed it; if
// dash is negative, there was none. A key that begins with a dash has another "--" before it.
func splitAtDash(dash int, args []string) (key string, command []string, err error) {
	if dash == 0 && len(args) > 1 && args[1] == "--" {
		args = append(args[:1:1], args[2:]...)
		dash = 1
	}
	if dash != 1 || len(args) < 2 {
		return "", nil, usagef("lock takes one KEY, and after -- a COMMAND with its arguments")
	}
	return args[0], args[1:], nil
}

// lockCall is one run of the lock command.
type lockCall struct {
	app     *app
	key     string
	command []string
	owner   string
	ttl     time.Duration
	wait    time.Duration
	noLimit bool // on waiting
	quiet   bool // only problems are shown

	atLeast    time.Duration
	slots      int
	skipIfHeld bool
	options    []holder.AcquireOption
}

// margin is how long before the end of the lease the command is asked to stop, and grace how
// much of that it has to exit. The rest is for killing it, and for clocks that run at
// different rates.
func (r *lockCall) margin() time.Duration { return r.ttl / 5 }
func (r *lockCall) grace() time.Duration  { return r.margin() / 2 }

// printProgress shows the user a line, unless --quiet is given.
func (r *lockCall) printProgress(format string, args ...any) {
	if !r.quiet {
		r.print(format, args...)
	}
}

// print shows the user a line, with a prefix since the command may print too.
func (r *lockCall) print(format string, args ...any) {
	r.app.notice("leasenode: "+format, args...)
}

// result turns the error of run into one with the exit code of lock. With --quiet, a held
// key is silent on standard error.
func (r *lockCall) result(err error) error {
	if exit, ok := errors.AsType[*lockrun.ExitError](err); ok {
		return &exitError{code: exit.Code, err: exit.Err}
	}
	if r.skipIfHeld && lease.CodeOf(err) == lease.CodeHeld {
		return nil
	}
	if !r.quiet || lease.CodeOf(err) != lease.CodeHeld {
		return err
	}
	r.app.failJSON(err)
	return &exitError{code: exitCode(err)}
}

func (r *lockCall) run(ctx context.Context) error {
	if r.owner == "" {
		r.owner = uniqueOwner()
	}
	if r.wait < 0 {
		return usagef("--wait is %v: it cannot be negative", r.wait)
	}
	if err := (lease.AcquireRequest{Key: r.key, Owner: r.owner, TTL: r.ttl}).Mutation().Validate(); err != nil {
		return err
	}
	if err := lockrun.CheckExecutable(r.command[0]); err != nil {
		return err
	}
	// Signals do not end lock: it forwards them to the command.
	ctx = context.WithoutCancel(ctx)
	signals, ignore := lockrun.Signals()
	defer ignore()
	return r.app.withCluster(func(c clusterClient) error {
		waiter := r.app.newWaitingClient(c, r.key, r.print)
		h, err := holder.New(waiter, holder.Config{Owner: r.owner, TTL: r.ttl, Margin: r.margin(), Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		defer h.Close()
		l, err := r.await(ctx, h, waiter, signals)
		if err != nil {
			return err
		}
		r.printProgress("acquired %q at epoch %d", l.Key(), l.Epoch())
		err = r.commandFor(l).Run(l, signals)
		r.release(ctx, l)
		return err
	})
}

func (r *lockCall) commandFor(l *holder.Lease) lockrun.Command {
	p := r.app.process
	env := append(slices.Clone(p.env), envName("key")+"="+l.Key(), envName("epoch")+"="+strconv.FormatUint(l.Epoch(), 10))
	if r.slots > 0 {
		env = append(env, envName("slot")+"="+strconv.Itoa(l.Slot()))
	}
	return lockrun.Command{
		Args: r.command, Env: env, Stdin: p.stdin, Stdout: p.stdout, Stderr: p.stderr,
		Margin: r.margin(), Grace: r.grace(), Name: p.name, Print: r.print,
	}
}

func uniqueOwner() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown" // it only helps people
	}
	return fmt.Sprintf("%s:%d:%s", host, os.Getpid(), rand.Text()[:8])
}
