package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests run a holder on top of a client.
//
// The nodes are the fakes of backend_test.go, and nodes[0] is the leader. A node's fault function intercepts
// each call: it gets the call's number, from 1, and serve, which applies the call. A lease's "window" is its
// TTL minus the margin. It counts from Result.SentAt, when the successful attempt was sent. Several tests make
// the first attempt hang for at least firstAttempt, and check whether that time is taken from the window.

const (
	ttl     = 10 * time.Second
	margin  = 2 * time.Second
	testKey = "acme/tenant-7"
)

func newHolder(t *testing.T, store lease.Store, config holder.Config, change ...func(*holder.Config)) *holder.Holder {
	t.Helper()
	for _, do := range change {
		do(&config)
	}
	h, err := holder.New(store, config)
	require.NoError(t, err)
	t.Cleanup(h.Close)
	return h
}

func acquire(t *testing.T, h *holder.Holder, key string) *holder.Lease {
	t.Helper()
	l, err := h.Acquire(t.Context(), key)
	require.NoError(t, err)
	return l
}

func wantCode(t *testing.T, what string, err error, code lease.Code) {
	t.Helper()
	if lease.CodeOf(err) != code {
		t.Errorf("%s: got %v, want %s", what, err, code)
	}
}

// hangOnce makes the next call to b block until it is canceled.
func hangOnce(b *backend) {
	b.set(func() {
		var hung atomic.Bool
		b.fault = func(ctx context.Context, _ int, serve serveCall) (any, error) {
			if hung.CompareAndSwap(false, true) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return serve()
		}
	})
}

func TestDeadlineIsMeasuredFromSuccessfulAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, window, firstAttempt = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: ttl, Renewal: holder.Manual, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		start := time.Now()
		l := acquire(t, h, testKey)
		if took := time.Since(start); took < firstAttempt {
			t.Fatalf("Acquire took %v, too little for a hedge", took)
		}
		if left := l.Remaining(); left < window-firstAttempt/2 {
			t.Errorf("Remaining() = %v, want nearly %v", left, window)
		}
		hangOnce(nodes[0])
		require.NoError(t, l.Renew(timeoutContext(t, time.Minute)))
		if left := l.Remaining(); left < window-200*time.Millisecond {
			t.Errorf("Remaining() after Renew = %v, want nearly %v", left, window)
		}
	})
}

// noSentAtStore does not report Result.SentAt.
type noSentAtStore struct{ lease.Store }

func (s noSentAtStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Acquire(ctx, req)
}

func (s noSentAtStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Renew(ctx, req)
}

func TestDeadlineWithoutSentAtIsMeasuredFromCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, window, firstAttempt = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, noSentAtStore{client}, holder.Config{Owner: "r1", TTL: ttl, Renewal: holder.Manual, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		l := acquire(t, h, testKey)
		if left := l.Remaining(); left > window-firstAttempt {
			t.Errorf("Remaining() = %v, want %v minus the first attempt", left, window)
		}
		require.NoError(t, l.Renew(timeoutContext(t, time.Minute)))
		if left := l.Remaining(); left < window-firstAttempt/2 {
			t.Errorf("Remaining() after Renew = %v, want nearly %v", left, window)
		}
	})
}

func TestSentAtPassesThroughStoreWrapper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, window, firstAttempt = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, leasetest.NewFaulty(client), holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		if left := acquire(t, h, testKey).Remaining(); left < window-firstAttempt/2 {
			t.Errorf("Remaining() = %v, want nearly %v", left, window)
		}
	})
}

func TestRenewalsFailOverFromSilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 3 * time.Second
		nodes, client := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		l := acquire(t, h, testKey)
		work := l.Context()
		nodes[0].set(func() {
			nodes[0].fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
		})
		select {
		case <-work.Done():
			t.Errorf("work was canceled during the failover: %v", context.Cause(work))
		case <-time.After(ttl * 3 / 2):
		}
		require.NoError(t, l.Check())
	})
}

// A renewal is sent 4.2 s before the lease's deadline. Its timeout must be longer than that, because a later
// response can still resume the lease.
func TestSlowRenewalIsNotAbandoned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, leases := range []int{1, 20} { // by Renew, and by BatchRenew
			nodes, _ := startCluster(t, 1)
			clock := leasetest.NewManualClock(time.Time{})
			h := newHolder(t, dial(t, nodes[0]), holder.Config{Owner: "r1", TTL: ttl, Clock: clock})
			for i := range leases {
				acquire(t, h, fmt.Sprint("k", i))
			}
			var timeout atomic.Int64
			nodes[0].set(func() {
				nodes[0].fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
					deadline, _ := ctx.Deadline()
					timeout.Store(int64(time.Until(deadline)))
					<-ctx.Done()
					return nil, ctx.Err()
				}
			})
			const left = 4200 * time.Millisecond
			clock.Advance(ttl - margin - left)
			polltest.Eventually(t, 20*time.Second, "an attempt arrives that lasts beyond the deadline", func() bool {
				return time.Duration(timeout.Load()) > left
			})
		}
	})
}

func TestHolderUsesSessionOverGRPC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: 3 * time.Second, Clock: lease.NewSystemClock()})
		var leases []*holder.Lease
		for i := range 100 {
			leases = append(leases, acquire(t, h, fmt.Sprint("k", i)))
		}
		time.Sleep(10 * time.Second)
		for _, l := range leases {
			require.NoError(t, l.Check())
		}
		// Each lease adds 1 to both counts, by its acquire and its first renewal. The session adds about 10.
		if stats := h.Stats(); stats.Renewed > 115 || stats.Requests > 115 {
			t.Errorf("Stats() = %+v, want one batch, and then one renewal per second", stats)
		}
		require.NoError(t, leases[0].Release(timeoutContext(t, time.Minute)))
		result, err := client.Get(timeoutContext(t, time.Minute), lease.GetRequest{Key: leases[0].Key()})
		if err != nil || result.Remaining != 0 {
			t.Errorf("Get after Release = %v, %v, want a free key", result, err)
		}
	})
}

// Await sends a series of requests, called polls, for a key that another owner holds in the liveStore. That owner
// releases it at 3 s, and the grant's response takes 600 ms. The lease must count from the poll that was granted:
//
//   - Counted from the start of the wait, it would already be over.
//   - Counted from a later poll, the holder would use it for a part of the margin.
func TestAwaitDeadlineIsMeasuredFromSuccessfulPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, client := startInBubble(t, 1, store, rarelyHedge())
		const leaseTTL, responseDelay = 2 * time.Second, 600 * time.Millisecond
		// The first grant starts one shared timer, and all grants are held back until it fires.
		delay := sync.OnceValue(func() context.Context { return timeoutContext(t, responseDelay) })
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			resp, err := serve()
			if err == nil {
				<-delay().Done() // meanwhile a later poll is sent
			}
			return resp, err
		}
		h := newHolder(t, client, holder.Config{Owner: "o", TTL: leaseTTL, Margin: leaseTTL / 10, Clock: lease.NewSystemClock()})
		time.AfterFunc(3*time.Second, func() { releaseFirst(t, store) })
		l, err := h.Await(timeoutContext(t, long), "k")
		require.NoError(t, err)
		left := l.Remaining()
		record, err := store.Get(t.Context(), lease.GetRequest{Key: "k"})
		require.NoError(t, err)
		if left <= 0 || left > record.Remaining-leaseTTL/10 {
			t.Errorf("Remaining() = %v, want positive and a margin below the store's %v", left, record.Remaining)
		}
	})
}

// On a liveNode, another owner holds "k". The test cancels Run as soon as it reports that it is waiting.
func TestRunCanceledWhileWaitingReportsCauseOnce(t *testing.T) {
	node, _ := liveNode(t)
	errStop := errors.New("shutting down")
	for name, c := range map[string]struct{ cause, want error }{"bare": {nil, context.Canceled}, "with a cause": {errStop, errStop}} {
		t.Run(name, func(t *testing.T) {
			h := newHolder(t, dial(t, node), holder.Config{Owner: "o", TTL: ttl, Margin: margin})
			ctx, cancel := context.WithCancelCause(t.Context())
			waiting := holder.WithWaitObserver(func(lease.HeldError) { cancel(c.cause) })
			err := h.Run(ctx, "k", func(context.Context, *holder.Lease) error { t.Error("the work ran without a lease"); return nil }, waiting)
			if !errors.Is(err, context.Canceled) || !errors.Is(err, c.want) {
				t.Errorf("Run = %v, want Canceled and its cause", err)
			}
			if text := err.Error(); strings.Count(text, c.want.Error()) != 1 || strings.Contains(text, "outcome unknown") {
				t.Errorf("Run = %s, want the cause once and a known outcome", text)
			}
		})
	}
}

// A closed client never works again, so nothing that a caller waits for may retry it.
func TestHolderFailsImmediatelyOnClosedClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := startInBubble(t, 1, leasetest.NewMemory(holder.NewClock()))
		h, err := holder.New(c, holder.Config{Owner: "o", TTL: ttl})
		require.NoError(t, err)
		defer h.Close()
		replica, err := ondemand.New(c, ondemand.Config[int]{Service: "s", Address: "a:1", Holder: holder.Config{Owner: "r", TTL: ttl}})
		require.NoError(t, err)
		defer func() { _ = replica.Shutdown(t.Context()) }()
		ctx := timeoutContext(t, time.Minute)
		held, err := h.Acquire(ctx, "held")
		require.NoError(t, err)
		_, err = h.Acquire(ctx, "held until the shutdown")
		require.NoError(t, err)
		require.NoError(t, c.Close())

		began := time.Now()
		check := func(call string, err error) {
			require.ErrorIs(t, err, lease.ErrUnavailable, call)
			require.Zero(t, time.Since(began), call)
		}
		_, err = h.Acquire(ctx, "k")
		check("Acquire", err)
		_, err = h.Await(ctx, "k")
		check("Await", err)
		check("Run", h.Run(ctx, "k", func(context.Context, *holder.Lease) error { return nil }))
		_, err = replica.Resolve(ctx, "k")
		check("Resolve", err)
		check("Renew", held.Renew(ctx))
		check("Release", held.Release(ctx))
		check("Shutdown", h.Shutdown(ctx))
	})
}
