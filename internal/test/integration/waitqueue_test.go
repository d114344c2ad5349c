package integration_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The polls use raw gRPC, as a third-party client would.
func TestPollsAreValidatedByEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour})
		require.NoError(t, err)
		poll := func(change func(*leasepb.AcquireRequest)) *leasepb.AcquireRequest {
			req := &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 4000, RequestId: "r", WaitMs: 50}
			change(req)
			return req
		}

		for i := range c.Peers {
			client := leasepb.NewLeaseServiceClient(c.raw(i))
			for _, bad := range []struct {
				name, field string
				req         *leasepb.AcquireRequest
			}{
				{"a long poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = 1001 })},
				{
					"a poll of more than 10 s",
					"wait",
					poll(func(r *leasepb.AcquireRequest) { r.TtlMs, r.WaitMs = 60_000, 10_001 }),
				},
				{"a negative poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = -1 })},
				{"the longest poll", "wait", poll(func(r *leasepb.AcquireRequest) { r.WaitMs = 1<<31 - 1 })},
				{"no request id", "request_id", poll(func(r *leasepb.AcquireRequest) { r.RequestId = "" })},
				{"waited too long", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitedMs = 600_001 })},
				{"waited without a wait", "waited", poll(func(r *leasepb.AcquireRequest) { r.WaitMs, r.WaitedMs = 0, 1 })},
			} {
				_, err := client.Acquire(c.within(time.Minute), bad.req)
				if code, field, _ := reason(err); code != string(lease.CodeInvalid) || field != bad.field {
					t.Errorf("%s: Acquire() on %s = %v (reason %q, field %q), want CodeInvalid for %q",
						bad.name, c.Peers[i].ID, err, code, field, bad.field)
				}
			}

			var began time.Time
			var err error
			c.eventually("a poll is tried before its wait ends", func(ctx context.Context) bool {
				began = time.Now()
				_, err = client.Acquire(ctx, poll(func(*leasepb.AcquireRequest) {}))
				return status.Code(err) != codes.Unavailable && ctx.Err() == nil
			})

			code, _, leader := reason(err)
			took := time.Since(began)
			if code != string(lease.CodeHeld) || leader.GetId() == "" || took < 50*time.Millisecond {
				t.Errorf("poll on %s returned after %v: %v, want CodeHeld and the leader after at least 50ms",
					c.Peers[i].ID, took, err)
			}

			if _, err := c.dial(i).Release(c.within(time.Minute), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1, To: "nobody"}); lease.CodeOf(err) != lease.CodeNotWaiting {
				t.Errorf("Release() to an absent waiter on %s = %v, want a rejection", c.Peers[i].ID, err)
			}
		}
	})
}

// The waiter is connected through a follower.
func TestWaiterLeavesQueueOnDisconnect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		other := c.dial()
		_, err := other.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute})
		require.NoError(t, err)
		disconnected, err := c.Dial([]string{c.APIs[(c.leader()+1)%3]}, client.WithFixedEndpoints())
		require.NoError(t, err)
		queued := make(chan struct{}, 8)
		left := make(chan error, 1)
		go func() {
			onAttempt := protocol.WaitObserver(func(lease.HeldError) { queued <- struct{}{} })
			_, err := disconnected.Acquire(c.within(time.Minute), lease.AcquireRequest{
				Key:       "k",
				Owner:     "gone",
				TTL:       40 * time.Second,
				Wait:      time.Minute,
				OnAttempt: onAttempt,
			})
			left <- err
		}()

		<-queued
		_ = disconnected.Close()
		if err := <-left; err == nil {
			t.Error("granted to a closed client")
		}

		c.eventually("the queue is empty", func(ctx context.Context) bool {
			_, err := other.Acquire(ctx, lease.AcquireRequest{
				Key:   "k",
				Owner: "next",
				TTL:   time.Minute,
				Wait:  20 * time.Millisecond,
			})
			held, ok := errors.AsType[*lease.HeldError](err)
			return ok && held.QueuePosition == 1
		})
	})
}
