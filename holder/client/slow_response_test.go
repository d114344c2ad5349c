package client_test

import (
	"context"
	"fmt"
	"path"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The cluster counts a lease from when it applies the request. A holder that counted from the response would outlast
// the lease by the response's delay. A new call that starts or extends a lease needs a row in both tables of this file.

// slowResponse is shorter than the margin, so that a holder keeps its leases.
const slowResponse = time.Second

// firstAttempts are the faults that a call's first attempt can have. With nil, it is served like any other.
var firstAttempts = map[string]func(context.Context) (any, error){
	"one attempt": nil,
	"retry":       func(context.Context) (any, error) { return failCall(lease.ErrUnavailable) },
	"hedge": func(ctx context.Context) (any, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	},
}

// slowDown makes nodes apply requests immediately, and respond after slowResponse. The first attempt of each method
// goes to first instead, unless that is nil. The result maps a method's name to when its first served attempt arrived.
func slowDown(nodes []*backend, clock lease.Clock, first func(context.Context) (any, error)) (servedAt *sync.Map) {
	var attempted sync.Map
	servedAt = new(sync.Map)
	fault := func(ctx context.Context, _ int, serve serveCall) (any, error) {
		method, _ := grpc.Method(ctx)
		_, seen := attempted.LoadOrStore(method, true)
		if !seen && first != nil {
			return first(ctx)
		}
		servedAt.LoadOrStore(path.Base(method), clock.Monotonic())
		resp, err := serve()
		wakeup.Sleep(ctx, slowResponse)
		return resp, err
	}
	for _, b := range nodes {
		b.set(func() { b.fault = fault })
	}
	return servedAt
}

// leaseCall starts or extends a lease, and returns the SentAt of each result. The caller already has the keys a and b,
// and session 1.
type leaseCall func(context.Context, *client.Client, lease.Clock) (sentAt []time.Duration, err error)

func acquireCall(wait time.Duration) leaseCall {
	return func(ctx context.Context, c *client.Client, clock lease.Clock) ([]time.Duration, error) {
		result, err := c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: ttl, Wait: wait, Clock: clock})
		return []time.Duration{result.SentAt}, err
	}
}

func renewCall(ctx context.Context, c *client.Client, clock lease.Clock) ([]time.Duration, error) {
	result, err := c.Renew(ctx, lease.RenewRequest{Key: "a", Owner: "o", Epoch: 1, TTL: ttl, Clock: clock})
	return []time.Duration{result.SentAt}, err
}

func batchRenewCall(ctx context.Context, c *client.Client, clock lease.Clock) ([]time.Duration, error) {
	outcomes, err := c.BatchRenew(ctx, []lease.RenewRequest{
		{Key: "a", Owner: "o", Epoch: 1, TTL: ttl, Clock: clock},
		{Key: "b", Owner: "o", Epoch: 1, TTL: ttl, Clock: clock},
	})
	if err != nil {
		return nil, err
	}
	return []time.Duration{outcomes[0].Result.SentAt, outcomes[1].Result.SentAt}, nil
}

func openSessionCall(ctx context.Context, c *client.Client, clock lease.Clock) ([]time.Duration, error) {
	result, err := c.OpenSession(ctx, lease.OpenSessionRequest{Owner: "o", TTL: ttl, Clock: clock})
	return []time.Duration{result.SentAt}, err
}

func renewSessionCall(ctx context.Context, c *client.Client, clock lease.Clock) ([]time.Duration, error) {
	result, err := c.RenewSession(ctx, lease.RenewSessionRequest{Session: 1, Owner: "o", Clock: clock})
	return []time.Duration{result.SentAt}, err
}

// The network takes no time, so a request arrives at the moment at which it is sent.
func TestSlowResponseReportsWhenItsRequestWasSent(t *testing.T) {
	for _, tc := range []struct {
		name, method string
		call         leaseCall
	}{
		{"acquire", "Acquire", acquireCall(0)},
		{"waiting acquire", "Acquire", acquireCall(time.Minute)},
		{"renew", "Renew", renewCall},
		{"batch", "BatchRenew", batchRenewCall},
		{"open session", "OpenSession", openSessionCall},
		{"renew session", "RenewSession", renewSessionCall},
	} {
		for attempts, first := range firstAttempts {
			t.Run(tc.name+"/"+attempts, func(t *testing.T) {
				withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
					clock := lease.NewSystemClock()
					for _, key := range []string{"a", "b"} {
						mustAcquire(t, c, lease.AcquireRequest{Key: key, Owner: "o", TTL: ttl})
					}
					_, err := openSessionCall(t.Context(), c, clock)
					require.NoError(t, err)
					time.Sleep(time.Second) // a SentAt of 0 means that it is not reported

					servedAt := slowDown(nodes, clock, first)
					sentAt, err := tc.call(timeoutContext(t, long), c, clock)
					require.NoError(t, err)
					want, _ := servedAt.Load(tc.method)
					for _, got := range sentAt {
						require.Equal(t, want, got)
					}
				})
			})
		}
	}
}

// Without a clock, the caller of a waiting acquire counts from the call's return, so the client deducts the delay.
func TestSlowResponseShortensAWaitWithoutAClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := lease.NewSystemClock()
		nodes, c := startInBubble(t, 1, leasetest.NewMemory(clock), client.WithClock(clock))
		delayResponses(slowResponse, nodes...)
		result := mustAcquire(t, c, lease.AcquireRequest{Key: "k", Owner: "o", TTL: ttl, Wait: time.Minute})
		require.Equal(t, ttl-slowResponse, result.Remaining)
	})
}

// noSessionStore rejects sessions, so that a holder renews its leases individually.
type noSessionStore struct{ lease.Store }

func (noSessionStore) OpenSession(context.Context, lease.OpenSessionRequest) (lease.SessionResult, error) {
	return lease.SessionResult{}, &lease.ForbiddenError{}
}

// holdFunc gets a lease from h. cluster is the store behind the nodes.
type holdFunc func(t *testing.T, h *holder.Holder, cluster lease.Store) *holder.Lease

// holdKeys acquires n keys, and returns the last lease.
func holdKeys(n int, options ...holder.AcquireOption) holdFunc {
	return func(t *testing.T, h *holder.Holder, _ lease.Store) (l *holder.Lease) {
		for i := range n {
			var err error
			l, err = h.Acquire(t.Context(), fmt.Sprint("k", i), options...)
			require.NoError(t, err)
		}
		return l
	}
}

// holdAfterRelease waits for a key that its owner releases: to the owner to, or to the first waiter if that is empty.
func holdAfterRelease(to string) holdFunc {
	return func(t *testing.T, h *holder.Holder, cluster lease.Store) *holder.Lease {
		_, err := cluster.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour})
		require.NoError(t, err)
		time.AfterFunc(5*time.Second, func() {
			_, err := cluster.Release(t.Context(), lease.ReleaseRequest{Key: "k", Owner: "first", Epoch: 1, To: to})
			assert.NoError(t, err)
		})
		l, err := h.Await(timeoutContext(t, long), "k")
		require.NoError(t, err)
		return l
	}
}

func holdAndRenew(t *testing.T, h *holder.Holder, _ lease.Store) *holder.Lease {
	l := acquire(t, h, "k")
	require.NoError(t, l.Renew(timeoutContext(t, long)))
	return l
}

// A holder runs on the slow nodes. At all times, its deadline must be a margin before the expiry in the cluster.
func TestSlowResponseLeavesTheHolderItsMargin(t *testing.T) {
	for _, tc := range []struct {
		name, method string // the case must reach this method
		hold         holdFunc
		renewal      holder.Renewal
		noSession    bool
	}{
		{name: "acquire", method: "Acquire", hold: holdKeys(1), renewal: holder.Manual},
		{name: "slot", method: "Acquire", hold: holdKeys(1, holder.WithSlots(2)), renewal: holder.Manual},
		{name: "wait", method: "Acquire", hold: holdAfterRelease(""), renewal: holder.Manual},
		{name: "handoff", method: "Acquire", hold: holdAfterRelease("o"), renewal: holder.Manual},
		{name: "manual renewal", method: "Renew", hold: holdAndRenew, renewal: holder.Manual},
		{name: "automatic renewal", method: "Renew", hold: holdKeys(1), noSession: true},
		{name: "batch", method: "BatchRenew", hold: holdKeys(3), noSession: true},
		{name: "session", method: "RenewSession", hold: holdKeys(3)},
	} {
		for attempts, first := range firstAttempts {
			t.Run(tc.name+"/"+attempts, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					clock := lease.NewSystemClock()
					cluster := leasetest.NewMemory(clock)
					nodes, c := startInBubble(t, 2, cluster)
					time.Sleep(time.Second) // a SentAt of 0 means that it is not reported
					servedAt := slowDown(nodes, clock, first)
					var store lease.Store = c
					if tc.noSession {
						store = noSessionStore{c}
					}
					h := newHolder(t, store, holder.Config{Owner: "o", TTL: ttl, Margin: margin, Renewal: tc.renewal, Clock: clock})

					l := tc.hold(t, h, cluster)
					require.NoError(t, l.Check())
					requireMarginFor(t, 2*ttl, l, cluster)
					_, reached := servedAt.Load(tc.method)
					require.True(t, reached, "no call of %s", tc.method)
					require.Equal(t, tc.renewal != holder.Manual, l.Held(), "held after two TTLs")
				})
			})
		}
	}
}

// requireMarginFor lets d pass, and checks throughout that cluster keeps l for a margin longer than it is held.
func requireMarginFor(t *testing.T, d time.Duration, l *holder.Lease, cluster lease.Store) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(slowResponse / 4) {
		left := l.Remaining()
		stored, err := cluster.Get(t.Context(), lease.GetRequest{Key: l.Key()})
		require.NoError(t, err)
		require.LessOrEqual(t, left, max(0, stored.Remaining-margin))
	}
}
