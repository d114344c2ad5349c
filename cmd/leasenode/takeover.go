package main

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// takeOverMargin is how long before its expiry the lease of takeOver is fenced.
const takeOverMargin = holder.DefaultTTL / 5

// takeOver takes a key from its owner, calls f with the new lease, and then releases it. "database import", "database
// exec" and "forget --evict" use it.
//
// It first joins the key's wait queue, and only then evicts the owner, who could otherwise get the key back first.
// An evicted lease cannot be renewed, but may run to its end. So takeOver waits for that long, plus --timeout.
func (a *app) takeOver(ctx context.Context, c clusterClient, key string, f func(*holder.Lease) error) error {
	h, err := holder.New(c, holder.Config{Margin: takeOverMargin, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer h.Close()

	waiting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	timeout := time.AfterFunc(a.timeout, func() { fail(&timeoutError{a.timeout}) })
	defer timeout.Stop()

	// The holder calls this once it is in the queue, and again if the owner changes.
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
	defer func() {
		ctx, cancel := a.withTimeout(context.WithoutCancel(ctx))
		defer cancel()
		_ = l.Release(ctx) // or it expires
	}()
	return f(l)
}
