package spec_test

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// client drives a real holder, and is its store and its clock. Each step waits until the holder's
// goroutines are blocked again.
//
// For example, send makes the holder call Acquire, which blocks and leaves its mutation in request. The test applies
// that to the cluster, and puts the outcome in response. receive then lets Acquire return it.
type client struct {
	lease.Store // nil: the holder calls only the methods below

	t        *testing.T
	holder   *holder.Holder
	lease    *holder.Lease // nil while acquiring
	elapsed  atomic.Int64
	released map[uint64]bool // by epoch

	cancel    context.CancelFunc             // of the latest call
	request   atomic.Pointer[lease.Mutation] // nil unless the holder is waiting for the store
	sentAt    time.Duration                  // of the latest attempt
	response  lease.Outcome                  // to that attempt
	responses chan lease.Outcome
	abandoned sync.Map // request IDs
}

func newClient(t *testing.T) *client {
	c := &client{t: t, released: map[uint64]bool{}, responses: make(chan lease.Outcome)}
	var err error
	c.holder, err = holder.New(c, holder.Config{
		Owner: ours, TTL: ttl, Margin: margin, Renewal: holder.Manual, Clock: c, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { c.holder.Close() })
	return c
}

// send starts another attempt of the open call, or a new call.
func (c *client) send() {
	c.sentAt = c.Monotonic()
	if c.request.Load() != nil {
		return
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	c.cancel = cancel
	go func() {
		defer cancel()
		if c.lease == nil {
			c.lease, _ = c.holder.Acquire(ctx, key)
			return
		}
		err := c.lease.Renew(ctx)
		rejected := err != nil && ctx.Err() == nil
		if rejected && !c.lease.Held() {
			c.lease = nil
		}
	}()
	synctest.Wait()
}

func (c *client) receive() {
	c.response.Result.SentAt = c.sentAt
	c.responses <- c.response
	time.Sleep(5 * time.Second) // simulated: the backoff before Acquire retries with a new request ID
	synctest.Wait()
}

func (c *client) giveUp() {
	c.cancel()
	synctest.Wait()
	if c.lease != nil {
		require.NoError(c.t, c.lease.Release(c.t.Context()))
		c.lease = nil
	}
}

func (c *client) remaining() time.Duration {
	if c.lease == nil {
		return 0
	}
	remaining := c.lease.Remaining()
	if held := c.lease.Held(); held != (remaining > 0) {
		c.t.Errorf("Held returns %v with %v remaining", held, remaining)
	}
	return remaining
}

// Monotonic starts above 0, which as a send time means unknown.
func (c *client) Monotonic() time.Duration { return tick + time.Duration(c.elapsed.Load()) }

func (c *client) Wall() time.Time { return time.Time{} }

// Acquire rejects the repetition of an abandoned acquire, whose grant the holder would only release.
// The model covers it as a stray request.
func (c *client) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if _, ok := c.abandoned.Load(req.RequestID); ok {
		return lease.Result{}, &lease.LostError{}
	}
	return c.call(ctx, req.Mutation())
}

func (c *client) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return c.call(ctx, req.Mutation())
}

// Release only records the request. The model decides whether and when it arrives.
func (c *client) Release(_ context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if c.remaining() > 0 {
		c.t.Error("the holder sent a release while it held the lease")
	}
	c.released[req.Epoch] = true
	return lease.Result{}, nil
}

func (c *client) call(ctx context.Context, m lease.Mutation) (lease.Result, error) {
	c.request.Store(&m)
	defer c.request.Store(nil)
	select {
	case o := <-c.responses:
		return o.Result, o.Err
	case <-ctx.Done():
		c.abandoned.Store(m.RequestID, true)
		return lease.Result{}, lease.ErrOutcomeUnknown
	}
}
