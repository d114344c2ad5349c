package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests are of a holder that has a client for its store.

const (
	ttl    = 10 * time.Second
	margin = 2 * time.Second
	aKey   = "acme/tenant-7"
)

func newHolder(t *testing.T, store lease.Store, config holder.Config, change ...func(*holder.Config)) *holder.Holder {
	t.Helper()
	for _, do := range change {
		do(&config)
	}
	h, err := holder.New(store, config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	return h
}

func acquire(t *testing.T, h *holder.Holder, key string) *holder.Lease {
	t.Helper()
	l, err := h.Acquire(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func wantCode(t *testing.T, what string, err error, code lease.Code) {
	t.Helper()
	if lease.CodeOf(err) != code {
		t.Errorf("%s: got %v, want %s", what, err, code)
	}
}

func succeed(t *testing.T, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// hangOnce has the next call of b hang until it is given up, and later ones served.
func hangOnce(b *backend) {
	b.set(func() {
		var given atomic.Bool
		b.fault = func(ctx context.Context, _ int, serve serveCall) (any, error) {
			if given.CompareAndSwap(false, true) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return serve()
		}
	})
}

// A client tries on by itself. The lease counts from the try that was answered.
func TestALeaseCountsFromTheTryThatWasAnswered(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const ttl, window, firstTry = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: ttl, Renewal: holder.Manual, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		start := time.Now()
		l := acquire(t, h, aKey)
		if took := time.Since(start); took < firstTry {
			t.Fatalf("answered after %v: not by a hedge", took)
		}
		if left := l.Remaining(); left < window-firstTry/2 {
			t.Errorf("%v left of %v: counted from the first try", left, window)
		}
		hangOnce(nodes[0])
		succeed(t, "renew", l.Renew(within(t, time.Minute)))
		if left := l.Remaining(); left < window-200*time.Millisecond {
			t.Errorf("%v left of %v after the renewal: counted from the first try", left, window)
		}
	})
}

// silent is a store that does not say when what it answers was sent.
type silent struct{ lease.Store }

func (s silent) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Acquire(ctx, req)
}

func (s silent) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Renew(ctx, req)
}

// What does not say when it was sent may try as it likes, so that the lease counts from the
// call.
func TestALeaseFromAStoreThatDoesNotSayCountsFromTheCall(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const ttl, window, firstTry = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, silent{client}, holder.Config{Owner: "r1", TTL: ttl, Renewal: holder.Manual, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		l := acquire(t, h, aKey)
		if left := l.Remaining(); left > window-firstTry {
			t.Errorf("%v left of %v", left, window)
		}
		succeed(t, "a renewal at once", l.Renew(within(t, time.Minute)))
		if left := l.Remaining(); left < window-firstTry/2 {
			t.Errorf("%v left of %v after it", left, window)
		}
	})
}

// What stands between a holder and its client passes on what the client says.
func TestALeaseThroughAnotherStoreCountsFromTheTryThatWasAnswered(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const ttl, window, firstTry = 3 * time.Second, 2400 * time.Millisecond, 750 * time.Millisecond
		nodes, client := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, leasetest.NewFaulty(client), holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		hangOnce(nodes[0])
		if left := acquire(t, h, aKey).Remaining(); left < window-firstTry/2 {
			t.Errorf("%v left of %v: counted from the first try", left, window)
		}
	})
}

// A node that takes renewals and answers none, for ever: there are others.
func TestALeaseIsKeptThroughAnotherNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const ttl = 3 * time.Second
		nodes, client := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		l := acquire(t, h, aKey)
		work := l.Context()
		nodes[0].set(func() {
			nodes[0].fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
		})
		select {
		case <-work.Done():
			t.Errorf("%v", context.Cause(work))
		case <-time.After(ttl * 3 / 2):
		}
		succeed(t, "check", l.Check())
	})
}

func TestASlowRenewalIsNotAbandoned(t *testing.T) {
	t.Parallel()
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
}

// Through the wire, many leases at once.
func TestManyLeasesThroughAClient(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		_, client := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		h := newHolder(t, client, holder.Config{Owner: "r1", TTL: 3 * time.Second, Clock: lease.NewSystemClock()})
		var leases []*holder.Lease
		for i := range 100 {
			leases = append(leases, acquire(t, h, fmt.Sprint("k", i)))
		}
		for deadline := time.Now().Add(time.Minute); h.Stats().Renewed < 300; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%+v", h.Stats())
			}
		}
		for _, l := range leases {
			succeed(t, "check", l.Check())
		}
		if stats := h.Stats(); stats.Requests > 100+stats.Renewed/5 {
			t.Errorf("%+v", stats)
		}
		succeed(t, "release", leases[0].Release(within(t, time.Minute)))
		result, err := client.Get(within(t, time.Minute), lease.GetRequest{Key: leases[0].Key()})
		if err != nil || result.Remaining != 0 {
			t.Errorf("%v, %v", result, err)
		}
	})
}

// The lease is counted from the sending of the poll that was answered: not from a later
// one, which is on its way too, and not from the beginning of the wait.
func TestAWaitIsCountedFromTheAnsweredPoll(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, client := startInBubble(t, 1, store, rarelyHedge())
		const asked, late = 2 * time.Second, 600 * time.Millisecond
		delay := sync.OnceValue(func() context.Context { return within(t, late) })
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			resp, err := serve()
			if err == nil {
				<-delay().Done() // meanwhile a later poll is sent
			}
			return resp, err
		}
		h := newHolder(t, client, holder.Config{Owner: "o", TTL: asked, Margin: asked / 10, Clock: lease.NewSystemClock()})
		time.AfterFunc(3*time.Second, func() { releaseFirst(t, store) })
		l, err := h.Await(within(t, long), "k")
		if err != nil {
			t.Fatal(err)
		}
		left := l.Remaining()
		record, err := store.Get(t.Context(), lease.GetRequest{Key: "k"})
		if err != nil {
			t.Fatal(err)
		}
		if left <= 0 || left > record.Remaining-asked/10 {
			t.Errorf("%v left of a lease that has %v at the store", left, record.Remaining)
		}
	})
}

// Who cancels a Run that waits is told just that, and why, once.
func TestARunThatIsCancelledWhileItWaitsSaysSoOnce(t *testing.T) {
	node, _ := liveNode(t)
	errStop := errors.New("we go home")
	for name, c := range map[string]struct{ cause, says error }{"bare": {nil, context.Canceled}, "with a cause": {errStop, errStop}} {
		t.Run(name, func(t *testing.T) {
			h := newHolder(t, dial(t, node), holder.Config{Owner: "o", TTL: ttl, Margin: margin})
			ctx, cancel := context.WithCancelCause(t.Context())
			waiting := holder.WithWaitObserver(func(lease.HeldError) { cancel(c.cause) })
			err := h.Run(ctx, "k", func(context.Context, *holder.Lease) error { t.Error("it ran"); return nil }, waiting)
			if !errors.Is(err, context.Canceled) || !errors.Is(err, c.says) {
				t.Errorf("it does not say that it was cancelled: %v", err)
			}
			if text := err.Error(); strings.Count(text, c.says.Error()) != 1 || strings.Contains(text, "outcome unknown") {
				t.Errorf("got %s", text)
			}
		})
	}
}
