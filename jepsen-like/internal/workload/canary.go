package workload

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// CanaryTTL is the TTL for which the faults of the group "slow" are sized.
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
	// TTL is that of the owners, and twice the timeout of a write.
	TTL time.Duration
	// Length is how long to run; 0 does nothing.
	Length time.Duration
	// Clock is that of the owners; nil for the system clock, which a synctest bubble does not fake.
	Clock lease.Clock
	Now   func() time.Duration
	Sink  interface{ AddEvent(history.NodeEvent) }
}

// Canary holds a few leases and writes continuously, with default clients, for o.Length or until
// ctx ends. It records each fenced owner, failed write and election as an event of
// [history.Canary].
func Canary(ctx context.Context, o CanaryOptions) {
	if o.Length == 0 {
		return
	}
	// Not a deadline: requests would fail shortly before it.
	running, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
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
			sleep(ctx, o.TTL/3*time.Duration(i)/canaryOwners) // spreads the renewals
			return o.own(ctx, c, fmt.Sprint(o.Prefix, "owner", i+1))
		})
	}

	sleep(ctx, o.Length)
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
	for n := 1; sleep(ctx, canaryPause); n++ {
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

// watchTerm polls the cluster's term, and records an election for each one after the first.
func (o CanaryOptions) watchTerm(ctx context.Context, c *client.Client) error {
	var term uint64
	for ctx.Err() == nil {
		// An error loses nothing, because the next response shows how many terms have passed.
		if status, err := c.Status(ctx); err == nil {
			if term == 0 {
				term = status.Term
			}
			for term < status.Term {
				term++
				o.record(history.CanaryElection, fmt.Sprint("term ", term))
			}
		}
		sleep(ctx, canaryPause)
	}
	return ctx.Err()
}
