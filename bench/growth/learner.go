package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/peer"
	"github.com/leasenode/leasenode/lease"
)

const (
	// learnerWriters renew a lease each, at full rate.
	learnerWriters = 64
	// learnerTimeout bounds how long a node may take to become a voter.
	learnerTimeout = 10 * time.Minute
)

func learnerColumns() []string {
	return []string{"leases", "voter_after_s", "before_per_s", "before_p50_ms", "before_p99_ms", "during_per_s", "during_p50_ms", "during_p99_ms", "failures"}
}

// learner adds a fourth node at each of --sizes, and removes it again. It measures renewals for
// --every before, and for as long as "leasenode member add" takes.
func learner(ctx context.Context, c config) error {
	return c.withSeries(ctx, "learner", learnerColumns(), func(cluster *peer.Cluster, out *seriesWriter) (err error) {
		f := &filled{cluster: cluster}
		defer func() { err = errors.Join(err, f.close()) }()
		if err := f.dial(); err != nil {
			return err
		}
		renew, err := f.writers(ctx)
		if err != nil {
			return err
		}
		for _, size := range c.sizes.or(1_000_000) {
			if err := f.fill(ctx, size); err != nil {
				return err
			}
			before, during, err := f.addNode(ctx, c, renew)
			if err != nil {
				return fmt.Errorf("at %d leases: %w", size, err)
			}
			row := []float64{float64(size), during.Window.Seconds()}
			for _, r := range []measure.Result{before, during} {
				row = append(row, r.Rate(), milliseconds(r.P50), milliseconds(r.P99))
			}
			if err := out.add(append(row, float64(before.Failures+during.Failures))); err != nil {
				return err
			}
		}
		return nil
	})
}

// writers acquires a lease for each writer, and returns the call that renews it.
func (f *filled) writers(ctx context.Context) (measure.Call, error) {
	var renewals []lease.RenewRequest
	for writer := range learnerWriters {
		result, err := f.client(writer).Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprintf("writer/%d", writer), Owner: "writer", TTL: lease.MaxTTL})
		if err != nil {
			return nil, err
		}
		renewals = append(renewals, lease.RenewRequest{Key: result.Record.Key, Owner: "writer", Epoch: result.Record.Epoch, TTL: lease.MaxTTL})
	}
	return func(ctx context.Context, writer int) error {
		_, err := f.client(writer).Renew(ctx, renewals[writer])
		return err
	}, nil
}

// addNode measures write while a new node is pending, and while it is added. Then it removes it.
func (f *filled) addNode(ctx context.Context, c config, write measure.Call) (before, during measure.Result, err error) {
	node, err := f.cluster.StartPending("--log-store", c.logStore)
	if err != nil {
		return before, during, err
	}
	member := func(action string) error {
		cmd := exec.CommandContext(ctx, c.leasenode, "member", action, node.ID, "--timeout", learnerTimeout.String(), "--endpoints", strings.Join(f.cluster.Addrs(), ","))
		cmd.Stderr = c.stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("member %s %s: %w", action, node.ID, err)
		}
		return nil
	}
	if before, err = (measure.Load{Clients: learnerWriters, Warm: settleTime, Window: c.every}).Run(ctx, write); err != nil {
		return before, during, err
	}
	added := make(chan error, 1)
	go func() { added <- member("add") }()
	during, err = measure.Load{Clients: learnerWriters, Window: learnerTimeout}.Run(ctx, func(ctx context.Context, writer int) error {
		if len(added) > 0 {
			return measure.ErrDry
		}
		return write(ctx, writer)
	})
	if err := errors.Join(err, <-added); err != nil {
		return before, during, err
	}
	return before, during, member("remove")
}
