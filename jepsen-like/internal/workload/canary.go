package workload

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// CanaryTTL is long enough that the faults of the group "slow", which only delay disks and links, must not cost
// a lease.
const CanaryTTL = 10 * time.Second

const (
	canaryOwners = 4
	canaryPause  = 500 * time.Millisecond
)

// CanaryOptions configure [Canary].
type CanaryOptions struct {
	// Dial returns a new client, which Canary closes.
	Dial func() (*client.Client, error)
	// Prefix begins the keys, which nothing else may use.
	Prefix string
	// TTL is the duration of the leases. A write fails if it takes more than half of that.
	TTL time.Duration
	// Length is how long to run; 0 does nothing.
	Length time.Duration
	// Clock is the holders' clock, or nil for the default. A simulation must pass its own.
	Clock lease.Clock
	Now   func() time.Duration
	Sink  interface{ AddEvent(history.NodeEvent) }
}

// Canary shows whether ordinary users would notice that the cluster is slow. For o.Length or until ctx ends, it
// holds a few leases and keeps acquiring new keys, with default clients. It records each fenced owner, failed
// write and election as an event of [history.Canary].
func Canary(ctx context.Context, o CanaryOptions) {
	if o.Length == 0 {
		return
	}
	// The tasks are canceled instead of having a deadline. Requests would fail shortly before a deadline, and
	// that would be recorded as a failure.
	running, stop := context.WithCancel(ctx)
	var all sync.WaitGroup

	// start runs a task with its own client. A task that returns before it is stopped has failed.
	start := func(task func(context.Context, *client.Client) error) {
		all.Go(func() {
			c, err := o.Dial()
			if err == nil {
				err = task(running, c)
				_ = c.Close()
			}
			if running.Err() == nil {
				o.record(history.CanaryFailed, fmt.Sprint(err))
			}
		})
	}
	start(o.write)
	start(o.watchTerm)
	for i := range canaryOwners {
		start(func(ctx context.Context, c *client.Client) error {
			// Stagger the owners over a third of the TTL, so that they renew at different times.
			stagger := o.TTL / 3
			wakeup.Sleep(ctx, stagger*time.Duration(i)/canaryOwners)
			return o.own(ctx, c, fmt.Sprint(o.Prefix, "owner", i+1))
		})
	}

	wakeup.Sleep(ctx, o.Length)
	stop()
	o.record(history.CanaryFinished, "")
	all.Wait()
}

func (o CanaryOptions) record(what, detail string) {
	o.Sink.AddEvent(history.NodeEvent{Node: history.Canary, What: what, At: o.Now(), Detail: detail})
}

// own holds key until ctx is done, and records each time that it is fenced.
func (o CanaryOptions) own(ctx context.Context, c *client.Client, key string) error {
	h, err := holder.New(c, holder.Config{
		Owner:  history.Canary,
		TTL:    o.TTL,
		Clock:  o.Clock,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	defer h.Close()
	return h.Run(ctx, key, func(held context.Context, _ *holder.Lease) error {
		<-held.Done()
		if ctx.Err() == nil {
			o.record(history.CanaryFenced, context.Cause(held).Error())
		}
		return nil
	}, holder.WithReacquire())
}

// write acquires new keys until that fails.
func (o CanaryOptions) write(ctx context.Context, c *client.Client) error {
	for n := 1; wakeup.Sleep(ctx, canaryPause); n++ {
		timed, cancel := context.WithTimeout(ctx, o.TTL/2)
		_, err := c.Acquire(timed, lease.AcquireRequest{
			Key:   fmt.Sprint(o.Prefix, "write", n),
			Owner: history.Canary,
			TTL:   o.TTL,
		})
		cancel()
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// watchTerm polls the Raft term, and records an election for each increase.
func (o CanaryOptions) watchTerm(ctx context.Context, c *client.Client) error {
	var term uint64
	for ctx.Err() == nil {
		// An error loses nothing, because the next response shows how many terms have passed.
		if status, err := c.Status(ctx); err == nil {
			if term == 0 { // the first response
				term = status.Term
			}
			for term < status.Term {
				term++
				o.record(history.CanaryElection, fmt.Sprint("term ", term))
			}
		}
		wakeup.Sleep(ctx, canaryPause)
	}
	return ctx.Err()
}
