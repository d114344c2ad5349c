package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// An acquire that waits for a key sends a series of overlapping requests, or "polls". A fake node's fault function
// intercepts each of them: it gets the call's number n, from 1, and serve, which applies the call.

func TestWaitHonoursRetryAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			if n == 1 {
				return nil, wire.StatusOf(&lease.ExhaustedError{RetryAfter: 2 * time.Second}, wire.Leader{}).Err()
			}
			return serve()
		}
		began := time.Now()
		mustAcquire(t, c, lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Minute, Wait: time.Minute})
		if took := time.Since(began); took < 2*time.Second || took > 3100*time.Millisecond {
			t.Errorf("retried after %v, want 2s to 3.1s", took)
		}
	})
}

// Waiting does not help against a quota of keys, so that rejection ends a wait. The node rejects every poll that way,
// except number 2. The first wait has already sent poll 2 when poll 1 is rejected, so it must still get the key. The
// second wait gets only rejections, and must fail promptly.
func TestKeyQuotaEndsWaitUnlessOpenPollIsGranted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			time.Sleep(50 * time.Millisecond)
			if n == 2 {
				return serve()
			}
			return nil, wire.StatusOf(&lease.ExhaustedError{Quota: lease.QuotaKeys}, wire.Leader{}).Err()
		}
		began := time.Now()
		req := lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Minute, Wait: time.Minute}
		mustAcquire(t, c, req)
		if _, err := c.Acquire(t.Context(), req); lease.CodeOf(err) != lease.CodeExhausted || time.Since(began) > time.Second {
			t.Errorf("Acquire = %v after %v, want EXHAUSTED within 1s", err, time.Since(began))
		}
	})
}
