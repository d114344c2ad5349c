package main

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// takeOver calls f with a new lease on a key, and then releases it. It evicts an owner only once it is in the wait
// queue, so that the owner cannot get the key back first. The wait lasts for that owner's lease, plus --timeout.
func (a *app) takeOver(ctx context.Context, c clusterClient, key string, f func(*holder.Lease) error) error {
	h, err := holder.New(c, holder.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer h.Close()

	waiting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	timeout := time.AfterFunc(a.timeout, func() { fail(&timeoutError{a.timeout}) })
	defer timeout.Stop()

	evictOwner := func(held lease.HeldError) {
		timeout.Reset(held.Remaining + a.timeout)
		_, err := c.Evict(waiting, lease.EvictRequest{
			Key:   key,
			Epoch: held.Record.Epoch,
			Mode:  lease.EvictAtEnd,
			By:    a.actor(""),
		})
		if err != nil && lease.CodeOf(err) != lease.CodeLost {
			fail(fmt.Errorf("evict %q: %w", held.Record.Owner, err))
		}
	}
	l, err := h.Await(waiting, key, holder.WithWaitObserver(evictOwner))
	if err != nil {
		return err
	}
	defer func() { _ = l.Release(ctx) }() // or it expires
	return f(l)
}
