package client_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A "hedge" is an extra attempt that a call sends to another node while a slow attempt is still open. A client that has
// seen fast responses hedges after 100 ms. Each hedge takes a token from the budget, which starts with a burst of 16.
//
// The tests run in virtual time. The nodes are the fakes of backend_test.go, and nodes[0] is the leader. A node's fault
// function intercepts each call: it gets the call's number, from 1, and serve, which applies the call.

// delayResponses makes nodes apply requests immediately, and respond after d.
func delayResponses(d time.Duration, nodes ...*backend) {
	for _, b := range nodes {
		b.set(func() {
			b.fault = func(ctx context.Context, _ int, serve serveCall) (any, error) {
				resp, err := serve()
				if !wakeup.Sleep(ctx, d) {
					return nil, ctx.Err()
				}
				return resp, err
			}
		})
	}
}

// rejectWith makes nodes respond to every call with err, without applying it.
func rejectWith(err error, nodes ...*backend) {
	for _, b := range nodes {
		b.set(func() {
			b.fault = func(context.Context, int, serveCall) (any, error) {
				return nil, wire.StatusOf(err, wire.Leader{}).Err()
			}
		})
	}
}

// timeGet returns how long a successful Get takes.
func timeGet(t *testing.T, c *client.Client) time.Duration {
	t.Helper()
	start := time.Now()
	_, err := c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k"})
	assert.NoError(t, err)
	return time.Since(start)
}

func totalCalls(nodes []*backend) (n int) {
	for _, b := range nodes {
		n += b.count()
	}
	return n
}

// withWarmClient runs test with three nodes and a client that has made one call.
func withWarmClient(t *testing.T, test func(*testing.T, []*backend, *client.Client)) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 3, leasetest.NewMemory(lease.NewSystemClock()))
		timeGet(t, c)
		test(t, nodes, c)
	})
}

// A lease counts from when its request was sent. With hedges, that must be the attempt whose response is used. The
// first node responds after 4 s. If the others are as slow, the first attempt wins, and otherwise the hedge.
func TestHedgedAcquireReportsSentAtOfWinningAttempt(t *testing.T) {
	for name, tc := range map[string]struct {
		others time.Duration // how long the other nodes take to respond
		wait   time.Duration // if set, the acquire may wait in the key's queue
		sent   time.Duration // when the winning attempt is sent
	}{
		"slow first attempt": {others: 4 * time.Second},
		"overdue poll":       {others: 4 * time.Second, wait: time.Minute},
		"hedge":              {others: time.Second, sent: 100 * time.Millisecond},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			delayResponses(4*time.Second, nodes[0])
			delayResponses(tc.others, nodes[1:]...)
			clock := lease.NewSystemClock()
			start := clock.Monotonic()
			req := lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: tc.wait, Clock: clock}
			a, err := c.Acquire(timeoutContext(t, 5*time.Second), req)
			outlastsTTL := a.SentAt+a.Remaining > start+time.Minute
			if err != nil || a.SentAt-start != tc.sent || outlastsTTL || a.Record.Epoch != 1 {
				t.Errorf("%s: Acquire at %v = %+v, %v, want epoch 1, sent %v later and expiring within the TTL",
					name, start, a, err, tc.sent)
			}
		})
	}
}

// Only the leader hangs, with 100 calls in flight. At 100 ms, the first hedge shows that another node responds.
// That must earn the tokens for all others, by 200 ms.
func TestFailoverFromSilentNodeEarnsItsHedges(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		delayResponses(time.Hour, nodes[0])
		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() {
				if took := timeGet(t, c); took > 200*time.Millisecond {
					t.Errorf("Get took %v, want at most 200ms", took)
				}
			})
		}
		calls.Wait()
		if took := timeGet(t, c); took > 0 {
			t.Errorf("Get after the failover took %v, want 0", took)
		}
	})
}

// All nodes hang, and 100 calls use up the budget. When two nodes recover, the calls can reach them only if the
// budget refills without a success.
func TestHedgeBudgetRefills(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		delayResponses(time.Hour, nodes...)
		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() { timeGet(t, c) })
		}
		time.Sleep(time.Second)
		const firstAttempts = 1 + 100 // including the call that warmed the client
		if hedges := totalCalls(nodes) - firstAttempts; hedges > burst {
			t.Errorf("got %d hedges, want at most the burst", hedges)
		}
		delayResponses(0, nodes[1:]...)
		calls.Wait()
	})
}

// The followers reject every hedge because they are overloaded. A rejection must not refill the budget, so at most the
// initial burst is sent.
func TestLoadSheddingEarnsNoHedges(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		delayResponses(950*time.Millisecond, nodes[0])
		rejectWith(&lease.ExhaustedError{Resource: "calls", Limit: 1}, nodes[1:]...)
		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() { timeGet(t, c) })
		}
		calls.Wait()
		if hedges := totalCalls(nodes[1:]); hedges == 0 || hedges > burst {
			t.Errorf("got %d hedges, want at most the burst", hedges)
		}
	})
}

func TestWithHedgeDelayPostponesHedges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 3, leasetest.NewMemory(lease.NewSystemClock()), client.WithHedgeDelay(2*time.Second))
		delayResponses(time.Hour, nodes[0])
		if took := timeGet(t, c); took != 2*time.Second {
			t.Errorf("Get took %v, want 2s", took)
		}
	})
}

// After one response that took 2 s, the client expects that latency, and no longer hedges.
func TestHedgeDelayAdapts(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		delayResponses(2*time.Second, nodes...)
		timeGet(t, c)
		before := totalCalls(nodes)
		for range 10 {
			timeGet(t, c)
		}
		if n := totalCalls(nodes) - before; n != 10 {
			t.Errorf("got %d attempts for 10 calls, want 10", n)
		}
	})
}

// The first node grants the key, but its response is slow. Meanwhile the hedge is rejected. The client must still wait
// for the first attempt: until the call's deadline if the hedge met an overload, and only briefly if it met "held".
func TestRejectedHedgeDoesNotHideAnOpenAttempt(t *testing.T) {
	full := &lease.ExhaustedError{Resource: "calls", Limit: 1}
	held := &lease.HeldError{Record: lease.Record{Key: "k"}}
	const success lease.Code = ""
	for _, tc := range []struct {
		rejection error         // of the hedge
		first     time.Duration // how long the first node takes to respond
		want      lease.Code
	}{
		{full, 3 * time.Second, success},
		{full, time.Hour, lease.CodeOutcomeUnknown},
		{held, 150 * time.Millisecond, success},
		{held, time.Hour, lease.CodeHeld},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			delayResponses(tc.first, nodes[0])
			rejectWith(tc.rejection, nodes[1:]...)
			if _, err := c.Acquire(timeoutContext(t, long), acquireK); lease.CodeOf(err) != tc.want {
				t.Errorf("%+v: Acquire = %v, want code %q", tc, err, tc.want)
			}
		})
	}
}

func (b *backend) ChangeSettings(context.Context, *leasepb.ChangeSettingsRequest) (*leasepb.SettingsResponse, error) {
	return &leasepb.SettingsResponse{}, nil
}

func TestAdminCallsAreNotHedged(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		delayResponses(10*time.Second, nodes...)
		_, err := c.ChangeSettings(timeoutContext(t, long), nil)
		if n := totalCalls(nodes) - 1; err != nil || n != 1 {
			t.Errorf("ChangeSettings made %d attempts and returned %v, want 1 and nil", n, err)
		}
	})
}

// The only endpoint leads to a bad node for 2 s, and new connections then lead to a good one. The client must
// get there within the default TTL. Without reconnecting it never would, because the bad node responds to pings.
func TestReconnectReachesAnotherNodeBehindLoadBalancer(t *testing.T) {
	for name, fail := range map[string]func(*backend){
		"silent":    func(b *backend) { delayResponses(time.Hour, b) },
		"no leader": func(b *backend) { rejectWith(lease.ErrUnavailable, b) },
	} {
		for _, wait := range []time.Duration{0, time.Minute} {
			synctest.Test(t, func(t *testing.T) {
				store := leasetest.NewMemory(lease.NewSystemClock())
				bad := bufconn.Listen(1 << 16)
				good := bufconn.Listen(1 << 16)
				fail(serveNode(t, bad, &backend{store: store}))
				serveNode(t, good, &backend{store: store})
				start := time.Now()
				var dials atomic.Int32
				c, err := client.Dial([]string{"balancer"}, client.WithFixedEndpoints(), client.WithDialer(func(ctx context.Context, _ string) (net.Conn, error) {
					dials.Add(1)
					if time.Since(start) < 2*time.Second {
						return bad.DialContext(ctx)
					}
					return good.DialContext(ctx)
				}))
				require.NoError(t, err, "dial")
				defer func() { _ = c.Close() }()
				for _, key := range []string{"a", "b", "c", "d", "e"} {
					mustAcquire(t, c, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Wait: wait})
				}
				if took := time.Since(start); took > 10*time.Second || dials.Load() > 6 {
					t.Errorf("%s, wait %v: %d connections in %v, want at most 6 in 10s", name, wait, dials.Load(), took)
				}
			})
		}
	}
}

// Connecting takes 6 s. The acquire succeeds within 8 s only if the client keeps its first attempt to connect.
func TestSlowConnectingIsNotAbandoned(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			l := bufconn.Listen(1 << 16)
			serveNode(t, l, &backend{store: leasetest.NewMemory(lease.NewSystemClock())})
			c, err := client.Dial([]string{"far"}, client.WithDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				wakeup.Sleep(ctx, 6*time.Second)
				return l.DialContext(ctx)
			}))
			require.NoError(t, err, "dial")
			defer func() { _ = c.Close() }()
			_, err = c.Acquire(timeoutContext(t, 8*time.Second), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait})
			require.NoError(t, err, "acquire")
		})
	}
}

// Eight keys have running work when all nodes stall, for less or more than a TTL. Half a second after the
// stall, all work must be running again.
func TestOwnersRecoverSoonAfterStall(t *testing.T) {
	for _, stall := range []time.Duration{8 * time.Second, 25 * time.Second} {
		for _, applied := range []bool{false, true} { // whether requests are applied during the stall
			withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
				h := newHolder(t, c, holder.Config{Owner: "o", TTL: ttl, Clock: lease.NewSystemClock()})
				var working atomic.Int32
				work := func(ctx context.Context, _ *holder.Lease) error {
					working.Add(1)
					defer working.Add(-1)
					<-ctx.Done()
					return nil
				}
				var runs sync.WaitGroup
				defer runs.Wait()
				defer h.Close()
				for _, key := range "abcdefgh" {
					runs.Go(func() { _ = h.Run(t.Context(), string(key), work, holder.WithReacquire()) })
					time.Sleep(ttl / 24)
				}
				end := time.Now().Add(stall)
				for _, b := range nodes {
					b.set(func() {
						b.fault = func(_ context.Context, _ int, serve serveCall) (any, error) {
							if !applied {
								time.Sleep(time.Until(end))
							}
							// In either case, respond no earlier than the end of the stall.
							defer time.Sleep(time.Until(end))
							return serve()
						}
					})
				}
				time.Sleep(stall + 500*time.Millisecond)
				if n := working.Load(); n != 8 {
					t.Errorf("stall of %v, applied %v: %d owners resumed, want 8", stall, applied, n)
				}
			})
		}
	}
}

// A waiter makes no other calls, so only its polls can show that the cluster is fast again.
func TestWaiterForgetsOneSlowResponse(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		mustAcquire(t, c, lease.AcquireRequest{Key: "k", Owner: "holder", TTL: time.Hour})
		ctx, all := inBackground(t)
		all.Go(func() {
			_, _ = c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "waiter", TTL: ttl, Wait: lease.MaxWait})
		})
		delayResponses(8*time.Second, nodes[0])
		time.Sleep(10 * time.Second)
		delayResponses(0, nodes[0])
		time.Sleep(time.Minute)

		delayResponses(time.Hour, nodes[0])
		before := totalCalls(nodes[1:])
		time.Sleep(2*protocol.MaxPollFor(ttl) + time.Second)
		assert.Greater(t, totalCalls(nodes[1:]), before, "polls of other nodes")
	})
}
