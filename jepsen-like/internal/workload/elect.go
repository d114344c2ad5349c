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
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// electLifetime is the mean lifetime of a holder of [Elect].
const electLifetime = 5 * time.Second

// semaphoreKey is the key whose slots all candidates contend for, some of the time.
const semaphoreKey = "h/slots"

// Elect is like [Hold], but contends for o.Key and the other keys with a single holder, mostly
// through [holder.Holder.Run]. Each holder has a random configuration, and is shut down or closed
// while its calls are in progress.
func Elect(ctx context.Context, o HoldOptions, others ...string) error {
	random := rand.New(rand.NewPCG(o.Seed, 0x656c656374))
	for ctx.Err() == nil {
		if err := electOnce(ctx, random, o, append([]string{o.Key}, others...)); err != nil {
			return err
		}
	}
	return nil
}

// electOnce runs one holder, with a candidate for each key, for a random lifetime.
func electOnce(ctx context.Context, random *rand.Rand, o HoldOptions, keys []string) error {
	delay := oneOf(random, 0, o.TTL/4)
	config := holder.Config{
		Owner:      o.Name,
		TTL:        o.TTL,
		Clock:      o.Clock,
		Margin:     oneOf(random, 0, o.TTL/2),
		Renewal:    oneOf(random, holder.Automatic, holder.Automatic, holder.Manual),
		Attributes: oneOf(random, nil, map[string]string{"address": o.Name, "zone": strings.Repeat("z", 300)}),
		Logger:     slog.New(slog.NewTextHandler(io.Discard, nil)),
		OnChange:   func(holder.Change) { time.Sleep(delay) }, // fencing must not wait for it
	}
	h, err := holder.New(o.Store, config)
	if err != nil {
		return err
	}

	open, stop := context.WithCancel(ctx)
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
		all.Go(func() { failures[i] = c.loop(open) })
	}

	sleep(ctx, around(random, electLifetime))
	m := h.Metrics()
	holdsLeases := m.Held > 0
	hasTimeLeft := m.MinRemaining > 0
	if m.MinRemaining > o.TTL || holdsLeases != hasTimeLeft {
		err = fmt.Errorf("%s: invalid metrics for a TTL of %v: %+v", o.Name, o.TTL, m)
	}

	// Three holders in four shut down gracefully before they are closed.
	if random.IntN(4) > 0 {
		timed, cancel := context.WithTimeout(context.WithoutCancel(ctx), oneOf(random, time.Millisecond, o.TTL, o.TTL))
		shutdownErr := h.Shutdown(timed)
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
	holder  *holder.Holder
	renewal holder.Renewal
	log     *slog.Logger
	random  *rand.Rand
	failure error // of the resource
}

func (c *candidate) loop(ctx context.Context) error {
	for c.failure == nil && ctx.Err() == nil {
		err := c.contend(ctx)
		c.log.Info("contended", "error", err)
		sleep(ctx, around(c.random, 300*time.Millisecond))
	}
	return c.failure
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

// work is a [holder.Work]. Sometimes it ignores its context.
func (c *candidate) work(ctx context.Context, l *holder.Lease) error {
	s := &tenure{
		HoldOptions: c.HoldOptions,
		lease:       l,
		grant:       reporter.Grant{Key: l.Key(), Epoch: l.Epoch()},
		length:      around(c.random, 2*time.Second),
		write:       around(c.random, c.TTL/3),
		forgets:     c.random.IntN(5) == 0,
		renews:      c.renewal == holder.Manual || c.random.IntN(5) == 0,
	}
	err := s.work(oneOf(c.random, ctx, ctx, context.WithoutCancel(ctx)))
	c.failure = errors.Join(c.failure, err)
	if s.held {
		c.Sink.Released(s.grant, s.sure) // Shutdown may have released it since the last sample
	}
	return context.Cause(ctx)
}
