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

const (
	// superviseMaxPause is practically unlimited, because a replica fences itself.
	superviseMaxPause       = 10 * 365 * 24 * time.Hour
	superviseReleaseTimeout = 3 * time.Second
	// superviseExitTimeout is how long a replica may outlive the command, and still have its keys released.
	superviseExitTimeout = time.Second
	superviseMaxBatches  = 4 // in flight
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
		a.signals.Subscribe() // they are forwarded instead of canceling ctx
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

// isMembership reports whether key is that of the lease by which a replica announces itself to the
// others.
func isMembership(key string) bool { return strings.HasPrefix(key, ondemand.MemberPrefix) }

// completePrefixes adds the defaults. Memberships come first, so that no free key is assigned to the dead replica.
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
		keys = []string{""}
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
	replicas, err := lifeline.Listen()
	if err != nil {
		return err
	}
	s.token = replicas.Token

	running, exited := context.WithCancel(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	checking.Go(func() {
		if err := s.check(running); err != nil && running.Err() == nil {
			a.notice("leasenode: keys may not be released after a crash; check --endpoints, --prefix and the credentials: %v",
				err)
		}
	})

	command := supervisor.Command{
		Args:   args,
		Env:    append(slices.Clone(a.env), ondemand.SupervisorVariable+"="+replicas.Address),
		Stdin:  a.stdin,
		Stdout: a.stdout,
		Stderr: a.stderr,
		Margin: 2 * time.Second,
		Grace:  time.Second,
		Name:   a.name,
	}
	result := command.Supervise(ctx, superviseMaxPause, &a.signals)
	exited()

	stopped := replicas.Close(superviseExitTimeout)
	if !stopped {
		a.notice("leasenode: a replica has outlived the command, so its keys are not released")
		return result
	}
	releasing, cancel := context.WithTimeout(ctx, a.timeoutOr(superviseReleaseTimeout))
	defer cancel()
	for _, prefix := range s.prefixes {
		if err := s.releaseAll(releasing, prefix); err != nil {
			a.notice("leasenode: cannot release the keys with prefix %q, which expire instead: %v", prefix, err)
		}
	}
	return result
}

// check finds out early whether a release would work. It waits for the replica to join its service,
// and then tests the permissions by listing each prefix and releasing an unused key.
func (s *superviseCall) check(ctx context.Context) error {
	var owner string
	began := time.Now()
	for owner == "" {
		if time.Since(began) > s.app.timeout {
			return fmt.Errorf("the command holds no lease under %q after %v", s.prefixes[0], s.app.timeout)
		}
		err := s.find(ctx, s.prefixes[0], func(own []lease.ReleaseRequest) { owner = own[0].Owner })
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second / 2):
		}
	}

	ctx, cancel := s.app.withTimeout(ctx, 0)
	defer cancel()
	for _, prefix := range s.prefixes {
		if _, err := s.cluster.List(ctx, lease.ListRequest{Prefix: prefix, PageSize: 1}); err != nil {
			return err
		}
		if err := s.release(ctx, []lease.ReleaseRequest{{Key: prefix + s.token, Owner: owner, Epoch: 1}}); err != nil {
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

// releaseAll releases each page while it lists the next.
func (s *superviseCall) releaseAll(ctx context.Context, prefix string) error {
	var batches errgroup.Group
	batches.SetLimit(superviseMaxBatches)
	err := s.find(ctx, prefix, func(own []lease.ReleaseRequest) {
		batches.Go(func() error { return s.release(ctx, own) })
	})
	return errors.Join(err, batches.Wait())
}

func (s *superviseCall) release(ctx context.Context, batch []lease.ReleaseRequest) error {
	outcomes, err := s.cluster.BatchRelease(ctx, batch)
	for i, o := range outcomes {
		switch r := batch[i]; {
		case o.Err == nil && isMembership(r.Key):
			// A release alone does not show that the replica is gone, because a live one also releases its
			// membership lease, to publish new attributes. A grant without attributes does. If this fails, the
			// other replicas find out from their probes.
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
