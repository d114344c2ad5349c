package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/lifeline"
	"github.com/leasenode/leasenode/lease"
)

// If a replica crashes, its keys are normally unavailable until their leases expire. "leasenode supervise"
// shortens that wait for a Go service that embeds package ondemand:
//
//	1. It listens on a Unix socket (package lifeline), and starts the command.
//	2. The replica connects, gets a random token, and puts it in an attribute of every lease that it acquires.
//	3. When the replica exits, the kernel closes that connection, which proves that its work has stopped.
//	4. supervise lists the held keys, and releases those that have the token.
//
// Besides the leases of its tenants, a replica holds a "membership" lease under replicas/, by which the other
// replicas know of it.

const (
	// Package supervisor stops the command if this process is paused for superviseMaxPause. That is practically never,
	// because the replica renews and fences its leases itself.
	superviseMaxPause       = 10 * 365 * 24 * time.Hour
	superviseReleaseTimeout = 3 * time.Second
	// superviseExitTimeout is how long a replica may outlive the command, and still have its keys released.
	superviseExitTimeout = time.Second
	superviseMaxBatches  = 4 // concurrent requests that each release a page of keys
)

func (a *app) superviseCommand() *cobra.Command {
	s := &superviseCall{app: a}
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

	cmd.Flags().StringArrayVar(&s.prefixes, "prefix", nil,
		"prefix of the replica's keys, or replicas/SERVICE/; repeatable (default: all keys)")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if cmd.ArgsLenAtDash() != 0 || len(args) == 0 {
			return usagef("supervise requires -- COMMAND [ARG...]")
		}
		if err := s.completePrefixes(); err != nil {
			return err
		}
		a.queueDiagnostics(a.printDropped)
		a.signals.Subscribe() // signals now go to the command, instead of canceling ctx
		err := a.withCluster(func(c clusterClient) error {
			s.cluster = c
			return s.run(context.WithoutCancel(ctx), args)
		})
		return a.commandExit(err)
	})
	return cmd
}

// superviseCall is one run of the supervise command.
type superviseCall struct {
	app      *app
	cluster  clusterClient
	prefixes []string
	token    string // the replica puts it in an attribute of its leases, by which they are found
}

// isMembership reports whether key, or a prefix of keys, is that of a membership lease.
func isMembership(key string) bool { return strings.HasPrefix(key, ondemand.MemberPrefix) }

// completePrefixes puts s.prefixes in the order of release: memberships, then tenants. A kind that the user has not
// named gets a default. The membership must go first, or the other replicas could assign a released tenant to the dead
// replica again.
func (s *superviseCall) completePrefixes() error {
	var members, keys []string
	for _, prefix := range s.prefixes {
		if err := lease.ValidatePrefix(prefix); err != nil {
			return err
		}
		if isMembership(prefix) {
			members = append(members, prefix)
		} else {
			keys = append(keys, prefix)
		}
	}
	if members == nil {
		members = []string{ondemand.MemberPrefix}
	}
	if keys == nil {
		keys = []string{""} // all keys
	}
	s.prefixes = slices.Concat(members, keys)
	return nil
}

// run runs the command, and then releases the keys of its replica.
func (s *superviseCall) run(ctx context.Context, args []string) error {
	a := s.app
	if err := supervisor.CheckExecutable(args[0]); err != nil {
		return err
	}
	socket, err := lifeline.Listen()
	if err != nil {
		return err
	}
	s.token = socket.Token

	checkCtx, cancelCheck := context.WithCancel(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	checking.Go(func() {
		if err := s.check(checkCtx); err != nil && checkCtx.Err() == nil {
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
	commandErr := command.Supervise(ctx, superviseMaxPause, &a.signals)
	cancelCheck()

	replicaExited := socket.Close(superviseExitTimeout)
	if !replicaExited {
		a.notice("leasenode: a replica has outlived the command, so its keys are not released")
		return commandErr
	}
	releasing, cancel := context.WithTimeout(ctx, a.timeoutOr(superviseReleaseTimeout))
	defer cancel()
	for _, prefix := range s.prefixes {
		if err := s.releaseAll(releasing, prefix); err != nil {
			a.notice("leasenode: cannot release the keys with prefix %q, which expire instead: %v", prefix, err)
		}
	}
	return commandErr
}

// check runs in the background, so that the user learns of a wrong configuration before the first crash. It waits
// for the replica's membership lease, and then tests the permissions to list and release keys under each prefix.
func (s *superviseCall) check(ctx context.Context) error {
	membershipPrefix := s.prefixes[0]
	var owner string // the replica's name, once its membership lease is found
	began := time.Now()
	for owner == "" {
		if time.Since(began) > s.app.timeout {
			return fmt.Errorf("the command holds no lease under %q after %v", membershipPrefix, s.app.timeout)
		}
		err := s.find(ctx, membershipPrefix, func(own []lease.ReleaseRequest) { owner = own[0].Owner })
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second / 2):
		}
	}

	ctx, cancel := s.app.withTimeout(ctx)
	defer cancel()
	for _, prefix := range s.prefixes {
		if _, err := s.cluster.List(ctx, lease.ListRequest{Prefix: prefix, PageSize: 1}); err != nil {
			return err
		}
		// Test the permission harmlessly, on a key that does not exist. If it is allowed, the result is "lease lost",
		// which s.release() does not count as an error.
		trial := lease.ReleaseRequest{Key: prefix + s.token, Owner: owner, Epoch: 1}
		if err := s.release(ctx, []lease.ReleaseRequest{trial}); err != nil {
			return err
		}
	}
	return nil
}

// find lists the held keys with prefix. For each page that has leases of the replica, it calls found
// with the requests that would release them.
func (s *superviseCall) find(ctx context.Context, prefix string, found func([]lease.ReleaseRequest)) error {
	held := keySelection{ListRequest: lease.ListRequest{Prefix: prefix, Selection: lease.HeldOnly}}
	for page, err := range s.app.listPages(ctx, s.cluster, held) {
		if err != nil {
			return err
		}
		var own []lease.ReleaseRequest
		for _, item := range page {
			if r := item.Record; r.Attributes[ondemand.SupervisorAttribute] == s.token {
				own = append(own, lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
			}
		}
		if own != nil {
			found(own)
		}
	}
	return nil
}

// releaseAll releases the replica's leases under prefix. It releases each page while it lists the next.
func (s *superviseCall) releaseAll(ctx context.Context, prefix string) error {
	var batches errgroup.Group
	batches.SetLimit(superviseMaxBatches)
	err := s.find(ctx, prefix, func(own []lease.ReleaseRequest) {
		batches.Go(func() error { return s.release(ctx, own) })
	})
	return errors.Join(err, batches.Wait())
}

// release releases a batch of leases. A lease that has already ended is not an error.
func (s *superviseCall) release(ctx context.Context, batch []lease.ReleaseRequest) error {
	outcomes, err := s.cluster.BatchRelease(ctx, batch)
	for i, o := range outcomes {
		switch r := batch[i]; {
		case o.Err == nil && isMembership(r.Key):
			// Tell the other replicas that this one is gone, by acquiring its membership lease without attributes. The
			// release alone does not say that, because a live replica also releases the lease whenever it publishes new
			// attributes. If this request fails, they find out later, when they cannot reach the replica.
			_, _ = s.cluster.Acquire(ctx, lease.AcquireRequest{
				Key:       r.Key,
				Owner:     r.Owner,
				TTL:       time.Second,
				RequestID: s.token,
			})
		case o.Err != nil && lease.CodeOf(o.Err) != lease.CodeLost:
			err = o.Err
		}
	}
	return err
}
