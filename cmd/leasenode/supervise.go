package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/lifeline"
)

// If a replica crashes, its keys are normally unavailable until their leases expire. "leasenode supervise"
// shortens that wait for a Go service that embeds package ondemand:
//
//	1. It listens on a Unix socket (package lifeline), and starts the command.
//	2. The replica connects, gets a random token, and puts it in an attribute of every lease that it acquires.
//	3. When the replica exits, the kernel closes that connection, which proves that its work has stopped.
//	4. supervise lists the held keys, and releases those that have the token.

const (
	superviseReleaseTimeout = 3 * time.Second
	// superviseExitTimeout is how long a replica may outlive the command, and still have its keys released.
	superviseExitTimeout = time.Second
)

func (a *app) superviseCommand() *cobra.Command {
	var prefixes []string
	cmd := &cobra.Command{
		Use:   "supervise [flags] -- COMMAND ARG...",
		Short: "Run a Go replica, and release its keys when it exits",
		Long: `Run COMMAND, a service that uses the Go package ondemand. When all of its processes have
exited, release its keys, so that other replicas need not wait for them to expire.

The replica stays connected to the socket in LEASENODE_SUPERVISOR, and its keys are released
only when the kernel has closed that connection. If it outlives COMMAND or cannot connect,
as from a container, its keys expire instead.

COMMAND starts even if the cluster is unreachable. supervise warns if it lacks the read or
hold permission, or finds no replica within --timeout. Releasing takes at most 3s, or
--timeout if that is set.

Signals, platforms and exit codes are as for "leasenode lock". If supervise is killed, so
is COMMAND, and its leases expire.`,
		Example: `  leasenode supervise -- ./orders
  leasenode supervise --prefix replicas/orders/ --prefix tenants/ -- ./orders`,
	}

	cmd.Flags().StringArrayVar(&prefixes, "prefix", nil,
		"prefix of the replica's keys, or replicas/SERVICE/; repeatable (default: all keys)")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if cmd.ArgsLenAtDash() != 0 || len(args) == 0 {
			return usagef("supervise requires -- COMMAND [ARG...]")
		}
		leases, err := newReplicaLeases(a, prefixes)
		if err != nil {
			return err
		}
		a.queueDiagnostics(a.printDropped)
		a.signals.Subscribe() // signals now go to the command, instead of canceling ctx
		err = a.withCluster(func(c clusterClient) error {
			leases.cluster = c
			return a.supervise(context.WithoutCancel(ctx), args, leases)
		})
		return a.commandExit(err)
	})
	return cmd
}

// supervise runs the command, and then releases the keys of its replica.
func (a *app) supervise(ctx context.Context, args []string, leases *replicaLeases) error {
	if err := supervisor.CheckExecutable(args[0]); err != nil {
		return err
	}
	socket, err := lifeline.Listen()
	if err != nil {
		return err
	}
	leases.token = socket.Token

	checkCtx, cancelCheck := context.WithCancel(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	checking.Go(func() {
		if err := leases.check(checkCtx); err != nil && checkCtx.Err() == nil {
			a.notice("leasenode: keys may not be released after a crash; check --endpoints, --prefix and the credentials: %v",
				err)
		}
	})

	command := supervisor.Command{
		Args:   args,
		Env:    append(slices.Clone(a.env), ondemand.SupervisorVariable+"="+socket.Address),
		Stdin:  a.stdin,
		Stdout: a.stdout,
		Stderr: a.stderr,
		Margin: 2 * time.Second,
		Grace:  time.Second,
		Name:   a.name,
	}
	// The replica fences its leases itself, so it may keep running however long this process is paused.
	const noPauseLimit = 10 * 365 * 24 * time.Hour
	commandErr := command.Supervise(ctx, noPauseLimit, &a.signals)
	cancelCheck()

	replicaExited := socket.Close(superviseExitTimeout)
	if !replicaExited {
		a.notice("leasenode: a replica has outlived the command, so its keys are not released")
		return commandErr
	}
	releasing, cancel := context.WithTimeout(ctx, a.timeoutOr(superviseReleaseTimeout))
	defer cancel()
	for _, prefix := range leases.prefixes() {
		if err := leases.releaseAll(releasing, prefix); err != nil {
			a.notice("leasenode: cannot release the keys with prefix %q, which expire instead: %v", prefix, err)
		}
	}
	return commandErr
}
