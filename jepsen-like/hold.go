package main

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// holdOptions are the options of a holder process.
type holdOptions struct {
	endpoints []string
	name      string
	keys      []string
	resource  string // directory of the fenced resource
	seed      uint64
}

// ttlOf returns the TTL for a key index. Short leases expire during a failover; long ones survive
// it.
func ttlOf(key int) time.Duration {
	switch key % 3 {
	case 0:
		return time.Second
	case 1:
		return 3 * time.Second
	default:
		return 600 * time.Millisecond
	}
}

// holdCommand is the built-in holder process. It exits when standard input closes, so that it
// cannot outlive the harness.
//
// It sets *running once its flags are parsed, so that a later error is not reported as a usage error.
func holdCommand(env environment, running *bool) *cobra.Command {
	var h holdOptions
	cmd := &cobra.Command{
		Use:    "hold",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			*running = true
			ctx, cancel := context.WithCancel(cmd.Context())
			defer cancel()
			go func() { // not joined: the read cannot be canceled
				_, _ = io.Copy(io.Discard, env.stdin)
				cancel()
			}()
			return h.hold(ctx, env.stdout)
		},
	}
	flags := cmd.Flags()
	flags.Var(address.NewListFlag(&h.endpoints), "endpoints", "")
	flags.StringVar(&h.name, "name", "", "")
	flags.StringArrayVar(&h.keys, "key", nil, "")
	flags.StringVar(&h.resource, "resource", "", "")
	flags.Uint64Var(&h.seed, "seed", 0, "")
	return cmd
}

// hold contends for each key until ctx is done, and reports to out.
func (h holdOptions) hold(ctx context.Context, out io.Writer) error {
	client, err := client.Dial(h.endpoints)
	if err != nil {
		return err
	}
	writer := reporter.New(out)
	failures := make([]error, len(h.keys))
	var all sync.WaitGroup
	for i, key := range h.keys {
		all.Go(func() {
			failures[i] = workload.Hold(ctx, workload.HoldOptions{
				Seed:     h.seed + uint64(i)<<32, // a different seed for each key
				Name:     h.name,
				Key:      key,
				TTL:      ttlOf(i),
				Store:    client,
				Now:      reporter.Now,
				Resource: reporter.NewFileResource(h.resource),
				Sink:     writer,
			})
		})
	}
	all.Wait()
	return errors.Join(errors.Join(failures...), writer.Err(), client.Close())
}
