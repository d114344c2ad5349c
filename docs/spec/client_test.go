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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// client lets TestReplay take a real holder through the steps of the model, one at a time. It poses as the holder's
// store and clock, so no request, response or time moves unless a step says so. An acquire takes three steps:
//
//	Send     send starts Holder.Acquire. That calls client.Acquire, which leaves its mutation in c.request, and blocks.
//	Deliver  The test applies c.request to the cluster, and puts the outcome in c.response.
//	Receive  receive lets client.Acquire return c.response.
type client struct {
	lease.Store // nil: the holder calls only the methods below

	t        *testing.T
	holder   *holder.Holder
	lease    *holder.Lease   // nil while acquiring
	elapsed  atomic.Int64    // the time that the model's ticks have added to the holder's clock
	released map[uint64]bool // the epochs for which the holder has sent a release

	cancel    context.CancelFunc                // cancels the holder's latest call
	request   atomic.Pointer[protocol.Mutation] // nil unless the holder is waiting for the store
	sentAt    time.Duration                     // when request was last sent
	response  protocol.Outcome                  // the cluster's response to request
	responses chan protocol.Outcome             // passes response to the blocked call
	abandoned sync.Map                          // the request IDs of the calls that were canceled
}

func newClient(t *testing.T) *client {
	c := &client{t: t, released: map[uint64]bool{}, responses: make(chan protocol.Outcome)}
	var err error
	c.holder, err = holder.New(c, holder.Config{
		Owner: ours, TTL: ttl, Margin: margin, Renewal: holder.Manual, Clock: c, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { c.holder.Close() })
	return c
}

// send makes the holder acquire the key, or renew its lease if it has one. If a request is already waiting for its
// response, send stands for a retry of that request, which only changes its send time.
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
		if rejected && !c.lease.Held() { // the lease is lost, so the next send acquires again
			c.lease = nil
		}
	}()
	synctest.Wait()
}

// receive gives the holder the response to its waiting request.
func (c *client) receive() {
	c.response.Result.SentAt = c.sentAt
	c.responses <- c.response
	// Acquire may back off, and retry with a new request ID. This sleep covers that, and does not move c.Monotonic.
	time.Sleep(5 * time.Second)
	synctest.Wait()
}

// giveUp cancels the holder's call, and releases its lease if it has one.
func (c *client) giveUp() {
	c.cancel()
	synctest.Wait()
	if c.lease != nil {
		require.NoError(c.t, c.lease.Release(c.t.Context()))
		c.lease = nil
	}
}

// remaining returns how much longer the holder considers the key its own.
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

// Monotonic is the holder's clock. It starts at one tick, because the holder takes a SentAt of 0 as "unknown".
func (c *client) Monotonic() time.Duration { return tick + time.Duration(c.elapsed.Load()) }

func (c *client) Wall() time.Time { return time.Time{} }

// Acquire blocks like [client.call], with one exception. After a canceled acquire, the holder repeats the request in
// order to release any grant that it has caused. Acquire rejects that repetition at once. The model's holder does not
// send it, and its Stray step covers such requests instead.
func (c *client) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if _, ok := c.abandoned.Load(req.RequestID); ok {
		return lease.Result{}, &lease.LostError{}
	}
	return c.call(ctx, protocol.MutationOf(req))
}

func (c *client) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return c.call(ctx, protocol.MutationOf(req))
}

// Release only records the request. The model decides whether and when it arrives.
func (c *client) Release(_ context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if c.remaining() > 0 {
		c.t.Error("the holder sent a release while it held the lease")
	}
	c.released[req.Epoch] = true
	return lease.Result{}, nil
}

// call offers m to the test, and blocks until the step Receive or GiveUp.
func (c *client) call(ctx context.Context, m protocol.Mutation) (lease.Result, error) {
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
