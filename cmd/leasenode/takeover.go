package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

const (
	// The lease of takeOver is fenced that part of its TTL before its expiry.
	takeOverMarginShare = 5
	// takeOverAttribute marks that lease.
	takeOverAttribute = "taken-over"
	// handoverTimeout is how long an owner that answers may take, besides --timeout. With the default
	// --drain-timeout, it needs less than a minute.
	handoverTimeout = 5 * time.Minute
)

// takeOverMethod is how the owner is made to give up its key.
type takeOverMethod uint8

const (
	byHandover takeOverMethod = iota // which lets its requests finish; by an eviction if it does not answer
	byEviction
)

// ownTTL returns the TTL for the leases of a command without --ttl: the default, or the cluster's limit if that is lower.
func (a *app) ownTTL(ctx context.Context, c clusterClient) (time.Duration, error) {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	settings, err := c.Settings(ctx)
	if limit, ok := settings["max-ttl-ms"]; ok {
		return min(holder.DefaultTTL, time.Duration(limit)*time.Millisecond), nil
	}
	return holder.DefaultTTL, err
}

// takeOver takes a key from its owner, calls f with the new lease of that TTL, and then releases it.
// "database import", "database exec" and "forget --evict" use it.
//
// It first joins the key's wait queue, and only then turns to the owner, who could otherwise get the key back first.
// An evicted lease cannot be renewed, but may run to its end. So takeOver waits for that long, plus --timeout. It waits
// as long for another such command, but does not evict it, which would end a migration halfway.
func (a *app) takeOver(ctx context.Context, c clusterClient, key string, ttl time.Duration, method takeOverMethod,
	f func(*holder.Lease) error,
) error {
	h, err := holder.New(c, holder.Config{
		TTL:        ttl,
		Margin:     ttl / takeOverMarginShare,
		Attributes: map[string]string{takeOverAttribute: "true"},
		Logger:     slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	defer h.Close()

	t := &taker{app: a, cluster: c, holder: h, key: key, ttl: ttl, method: method}
	defer t.leave()
	l, err := t.await(ctx)
	if err != nil {
		return err
	}
	defer func() {
		if t.guest != nil {
			t.guest.HandBack(key)
		}
		ctx, cancel := a.withTimeout(context.WithoutCancel(ctx))
		defer cancel()
		_ = l.Release(ctx) // or it expires
	}()
	return f(l)
}

// taker is one call of takeOver.
type taker struct {
	*app
	cluster clusterClient
	holder  *holder.Holder
	key     string
	ttl     time.Duration
	method  takeOverMethod
	guest   *ondemand.Guest // nil until there is an owner to ask

	// mu orders the holder's calls of turnTo, and the end of the wait.
	mu         sync.Mutex
	owner      lease.Record
	deadline   *time.Timer
	stopAsking func() // returns when the goroutine that deals with owner has
	failure    error  // of that goroutine
}

func (t *taker) await(ctx context.Context) (*holder.Lease, error) {
	waiting, fail := context.WithCancelCause(ctx)
	t.deadline = time.AfterFunc(t.timeout, func() { fail(&timeoutError{t.timeout}) })
	t.stopAsking = func() {}
	l, err := t.holder.Await(waiting, t.key, holder.WithWaitObserver(func(held lease.HeldError) {
		t.turnTo(waiting, held, fail)
	}))
	fail(nil)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopAsking()
	t.deadline.Stop()
	_, timedOut := errors.AsType[*timeoutError](err)
	evict := t.suggestFor("evict", t.key, "--epoch", strconv.FormatUint(t.owner.Epoch, 10))
	switch {
	case err != nil && t.failure != nil: // which has ended the wait
		return nil, t.failure
	case err != nil && t.owner.Attributes[takeOverAttribute] != "":
		return nil, fmt.Errorf("%w; another command has the key, as %q: wait with a longer --timeout, or end it with %s",
			err, t.owner.Owner, evict)
	case timedOut && t.guest != nil:
		return nil, fmt.Errorf("%w; the owner has not finished its handover: wait with a longer --timeout, or cut its requests with %s",
			err, evict)
	}
	return l, err
}

// turnTo begins to get the key from an owner. The holder calls it once it is in the queue, and again if the owner changes.
func (t *taker) turnTo(ctx context.Context, held lease.HeldError, fail context.CancelCauseFunc) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopAsking()
	if ctx.Err() != nil {
		return
	}
	t.owner = held.Record
	t.deadline.Reset(held.Remaining + t.timeout)
	if held.Record.Attributes[takeOverAttribute] != "" {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	t.stopAsking = func() {
		cancel()
		asking.Wait()
	}
	asking.Go(func() {
		if err := t.dislodge(ctx, held); err != nil && ctx.Err() == nil {
			t.failure = err
			fail(err)
		}
	})
}

// dislodge returns when the owner is evicted, or ctx ends.
func (t *taker) dislodge(ctx context.Context, held lease.HeldError) error {
	owner := held.Record.Owner
	if t.method == byHandover {
		if t.guest == nil {
			service, _, _ := strings.Cut(t.key, "/")
			t.guest = ondemand.Join(t.cluster, service, t.holder.Owner())
			t.guest.SetTTL(t.ttl)
		}
		t.deadline.Reset(handoverTimeout + t.timeout)
		err := t.guest.Request(ctx, t.key, owner)
		// A quota may have no room for the request, and must not keep an operator from the tenant.
		cannotAsk := lease.CodeOf(err) == lease.CodeExhausted
		if !errors.Is(err, ondemand.ErrNoAnswer) && !errors.Is(err, ondemand.ErrNoReplica) && !cannotAsk {
			return fmt.Errorf("ask %q for a handover: %w", owner, err)
		}
		t.notice("leasenode: evicting %s, which does not hand %s over: %v", quote.Cell(owner), quote.Cell(t.key), err)
		t.deadline.Reset(held.Remaining + t.timeout)
	}
	result, err := t.cluster.Evict(ctx, lease.EvictRequest{Key: t.key, Epoch: held.Record.Epoch, Mode: lease.EvictAtEnd, By: t.actor("")})
	if err != nil && lease.CodeOf(err) != lease.CodeLost {
		return fmt.Errorf("evict %q: %w", owner, err)
	}
	t.deadline.Reset(result.Remaining + t.timeout)
	return nil
}

func (t *taker) leave() {
	if t.guest != nil {
		t.guest.Leave()
	}
}
