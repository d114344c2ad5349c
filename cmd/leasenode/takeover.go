package main

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

const (
	// takeOverMargin is how long before its expiry the lease of takeOver is fenced.
	takeOverMargin = holder.DefaultTTL / 5
	// takeOverAttribute marks that lease.
	takeOverAttribute = "taken-over"
)

// takeOver takes a key from its owner, calls f with the new lease, and then releases it. "database import", "database
// exec" and "forget --evict" use it.
//
// It first joins the key's wait queue, and only then evicts the owner, who could otherwise get the key back first.
// An evicted lease cannot be renewed, but may run to its end. So takeOver waits for that long, plus --timeout. It waits
// as long for another such command, but does not evict it, which would end a migration halfway.
func (a *app) takeOver(ctx context.Context, c clusterClient, key string, f func(*holder.Lease) error) error {
	h, err := holder.New(c, holder.Config{
		Margin:     takeOverMargin,
		Attributes: map[string]string{takeOverAttribute: "true"},
		Logger:     slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	defer h.Close()

	waiting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	timeout := time.AfterFunc(a.timeout, func() { fail(&timeoutError{a.timeout}) })
	defer timeout.Stop()

	// The holder calls this once it is in the queue, and again if the owner changes.
	var owner atomic.Pointer[lease.Record]
	evictOwner := func(held lease.HeldError) {
		timeout.Reset(held.Remaining + a.timeout)
		owner.Store(&held.Record)
		if held.Record.Attributes[takeOverAttribute] != "" {
			return
		}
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
	if r := owner.Load(); err != nil && r != nil && r.Attributes[takeOverAttribute] != "" {
		return fmt.Errorf("%w; another command has the key, as %q: wait with a longer --timeout, or end it with %s",
			err, r.Owner, a.suggestFor("evict", key, "--epoch", strconv.FormatUint(r.Epoch, 10)))
	}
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
