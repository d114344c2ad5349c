package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// electLifetime is the mean lifetime of a holder of [Elect].
const electLifetime = 5 * time.Second

// semaphoreKey names a semaphore with two slots, each of which is a lease. All candidates sometimes contend for
// it instead of their own key.
const semaphoreKey = "h/slots"

// Elect exercises as much of the holder's API as it can, until ctx is done. Like [Hold], it holds leases,
// writes, and reports both. But one holder contends for o.Key and the other keys at once, mostly through
// [holder.Holder.Run].
//
// Each holder has a random configuration, is shut down or closed while its calls are in progress, and is then
// replaced. Its log is discarded: logging only serves to run the code that produces the messages.
func Elect(ctx context.Context, o HoldOptions, others ...string) error {
	random := rand.New(rand.NewPCG(o.Seed, electStream))
	for ctx.Err() == nil {
		if err := electOnce(ctx, random, o, append([]string{o.Key}, others...)); err != nil {
			return err
		}
	}
	return nil
}

// electOnce runs one holder, with a candidate for each key, for a random lifetime.
func electOnce(ctx context.Context, random *rand.Rand, o HoldOptions, keys []string) error {
	// oneOf picks one of its values at random. A value that is listed twice is twice as likely.
	callbackDelay := oneOf(random, 0, o.TTL/4)
	config := holder.Config{
		Owner:      o.Name,
		TTL:        o.TTL,
		Clock:      o.Clock,
		Margin:     oneOf(random, 0, o.TTL/2), // 0 selects the default
		Renewal:    oneOf(random, holder.Automatic, holder.Automatic, holder.Manual),
		Attributes: oneOf(random, nil, map[string]string{"address": o.Name, "zone": strings.Repeat("z", 300)}),
		Logger:     slog.New(slog.NewTextHandler(io.Discard, nil)),
		OnChange:   func(holder.Change) { time.Sleep(callbackDelay) }, // a slow callback must not delay fencing
	}
	h, err := holder.New(o.Store, config)
	if err != nil {
		return err
	}

	running, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	failures := make([]error, len(keys))
	for i, key := range keys {
		o.Key = key
		c := &candidate{
			HoldOptions: o,
			holder:      h,
			renewal:     config.Renewal,
			log:         config.Logger,
			random:      rand.New(rand.NewPCG(random.Uint64(), 0)),
		}
		all.Go(func() { failures[i] = c.loop(running) })
	}

	wakeup.Sleep(ctx, around(random, electLifetime))

	// The shortest remaining time must be at most the TTL, and positive exactly if some lease is held.
	m := h.Metrics()
	holdsLeases := m.Held > 0
	hasTimeLeft := m.MinRemaining > 0
	if m.MinRemaining > o.TTL || holdsLeases != hasTimeLeft {
		err = fmt.Errorf("%s: invalid metrics for a TTL of %v: %+v", o.Name, o.TTL, m)
	}

	// Three holders in four shut down gracefully before they are closed.
	if random.IntN(4) > 0 {
		timeout := oneOf(random, time.Millisecond, o.TTL, o.TTL)
		shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		shutdownErr := h.Shutdown(shutdownCtx)
		config.Logger.Info("shut down", "error", shutdownErr, "stats", h.Stats())
		cancel()
	}
	h.Close()
	stop()
	all.Wait()
	return errors.Join(append(failures, err)...)
}

// candidate contends for one key of a holder.
type candidate struct {
	HoldOptions
	holder      *holder.Holder
	renewal     holder.Renewal
	log         *slog.Logger
	random      *rand.Rand
	resourceErr error // a write has failed, which ends the workload
}

// loop contends again and again. Errors of the holder are expected under faults, so they do not end it.
func (c *candidate) loop(ctx context.Context) error {
	for c.resourceErr == nil && ctx.Err() == nil {
		err := c.contend(ctx)
		c.log.Info("contended", "error", err)
		wakeup.Sleep(ctx, around(c.random, 300*time.Millisecond))
	}
	return c.resourceErr
}

// contend tries to hold a lease in a random way: with Acquire, with Run, or as a semaphore's slot.
func (c *candidate) contend(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, around(c.random, awaitTimeout/2))
	defer cancel()
	if c.random.IntN(4) == 0 {
		l, err := c.holder.Acquire(ctx, c.Key, holder.WithAttributes(map[string]string{"mode": "once"}))
		if err != nil {
			return err
		}
		workErr := c.work(l.Context(), l)
		releaseErr := l.Release(ctx)
		return errors.Join(workErr, releaseErr)
	}

	// Use each of these options half of the time.
	options := []holder.RunOption{
		holder.WithReacquire(),
		holder.WithHardDeadline(func(l *holder.Lease) { c.log.Warn("overdue", "key", l.Key(), "ended", l.Ended()) }),
		holder.WithWaitObserver(func(held lease.HeldError) { c.log.Info("waiting", "for", held.Record.Owner) }),
	}
	options = slices.DeleteFunc(options, func(holder.RunOption) bool { return c.random.IntN(2) == 0 })
	if c.random.IntN(3) == 0 {
		return c.holder.Run(ctx, semaphoreKey, c.work, append(options, holder.WithSlots(2))...)
	}
	return c.holder.Run(ctx, c.Key, c.work, options...)
}

// work uses a lease for a random time, as a [tenure] that writes and reports its local view. One time in three,
// it ignores its context, as a careless application would.
func (c *candidate) work(ctx context.Context, l *holder.Lease) error {
	t := &tenure{
		HoldOptions:    c.HoldOptions,
		lease:          l,
		grant:          reporter.Grant{Key: l.Key(), Epoch: l.Epoch()},
		length:         around(c.random, 2*time.Second),
		writeInterval:  around(c.random, c.TTL/3),
		willForget:     c.random.IntN(5) == 0,
		renewsManually: c.renewal == holder.Manual || c.random.IntN(5) == 0,
	}
	err := t.work(oneOf(c.random, ctx, ctx, context.WithoutCancel(ctx)))
	c.resourceErr = errors.Join(c.resourceErr, err)
	if t.held {
		// The lease was valid when the tenure last looked, but a concurrent Shutdown may have released it
		// since. So end the local view at that time, not now.
		c.Sink.Released(t.grant, t.lastSeenValid)
	}
	return context.Cause(ctx)
}
