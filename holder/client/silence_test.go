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
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// firewall stands between a client and a listener, and can silently drop the connections that exist.
type firewall struct {
	listener *bufconn.Listener
	drops    atomic.Int32
}

// dropConnections makes all existing connections receive nothing more. New ones work.
func (f *firewall) dropConnections() { f.drops.Add(1) }

func (f *firewall) dial(ctx context.Context, _ string) (net.Conn, error) {
	conn, err := f.listener.DialContext(ctx)
	dropsAtDial := f.drops.Load()
	return firewalledConn{Conn: conn, forgotten: func() bool { return f.drops.Load() != dropsAtDial }}, err
}

// firewalledConn receives nothing while forgotten returns true.
type firewalledConn struct {
	net.Conn
	forgotten func() bool
}

func (c firewalledConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.forgotten() {
			return n, err
		}
	}
}

// An acquire is waiting for its key when the firewall drops the connections. Silence is normal for that acquire, but
// not for the reads that the test then sends. When the reads get no response, the client must replace all connections,
// including that of the acquire, so that every call finishes within 3 s.
//
// If the node is only slow, the acquire must not be interrupted.
func TestSilentConnectionsAreReplacedTogether(t *testing.T) {
	for name, tc := range map[string]struct {
		endpoints []string      // all lead to the same node
		calls     int           // concurrent reads
		slow      time.Duration // if set, the node is slow and the connections work
	}{
		"one call":       {calls: 1, endpoints: []string{"a"}},
		"one endpoint":   {calls: 100, endpoints: []string{"a"}},
		"five endpoints": {calls: 100, endpoints: []string{"a", "b", "c", "d", "e"}},
		"slow node":      {calls: 100, endpoints: []string{"a"}, slow: 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := bufconn.Listen(1 << 16)
			store := leasetest.NewMemory(lease.NewSystemClock())
			node := serveNode(t, l, &backend{store: store})
			wall := &firewall{listener: l}
			c, err := client.Dial(tc.endpoints, client.WithFixedEndpoints(), client.WithDialer(wall.dial))
			require.NoError(t, err)
			defer func() { _ = c.Close() }()

			mustAcquire(t, c, lease.AcquireRequest{Key: "other", Owner: "first", TTL: time.Second})
			time.Sleep(settled) // the client has connected to all endpoints

			// Start an acquire that has to wait.
			mustAcquire(t, c, lease.AcquireRequest{Key: "k", Owner: "first", TTL: 2 * time.Second})
			var interrupted atomic.Int32
			countInterruption := func(err error) {
				if lease.CodeOf(err) != lease.CodeHeld {
					interrupted.Add(1)
				}
			}
			var calls sync.WaitGroup
			calls.Go(func() {
				_, err := c.Acquire(t.Context(), lease.AcquireRequest{
					Key: "k", Owner: "next", TTL: time.Minute, Wait: time.Minute, OnAttempt: countInterruption,
				})
				assert.NoError(t, err, name)
			})
			time.Sleep(time.Second)

			// Inject the fault, and send the reads.
			delayResponses(tc.slow, node)
			dropped := tc.slow == 0
			if dropped {
				wall.dropConnections()
			}
			start := time.Now()
			for range tc.calls {
				calls.Go(func() { timeGet(t, c) })
			}
			calls.Wait()
			assert.LessOrEqual(t, time.Since(start), 3*time.Second, name)
			assert.Equal(t, dropped, interrupted.Load() > 0, "%s: the wait was interrupted", name)
		})
	}
}

// On each new stream, the node sends one update immediately, and the next after 10 s. A watch tests its connection
// after 5 s of silence. If the connection works, the watch keeps waiting, and its second update arrives at 10 s. If the
// connection was dropped, the watch opens a new stream, whose first update arrives within 6 s.
func TestWatchLeavesADroppedConnectionButNotASlowNode(t *testing.T) {
	const slow = 10 * time.Second
	for _, tc := range []struct {
		dropped bool
		want    time.Duration // until the second update
	}{
		{dropped: false, want: slow},
		{dropped: true, want: 5500 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := bufconn.Listen(1 << 16)
			server := grpc.NewServer(grpc.WaitForHandlers(true))
			sendTwoUpdates := func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
				send(lease.WatchUpdate{Position: positionAt(1)})
				time.Sleep(slow)
				send(lease.WatchUpdate{Position: positionAt(2)})
				return nil
			}
			leasepb.RegisterLeaseServiceServer(server, &watchNode{serve: sendTwoUpdates})
			go func() { _ = server.Serve(l) }()
			defer server.Stop()
			// Let the handlers return before Stop. It holds a mutex while it waits for them, which stops the fake
			// clock.
			defer time.Sleep(slow)
			wall := &firewall{listener: l}
			c, err := client.Dial([]string{"a"}, client.WithFixedEndpoints(), client.WithDialer(wall.dial))
			require.NoError(t, err)
			defer func() { _ = c.Close() }()
			start := time.Now()
			if tc.dropped {
				time.AfterFunc(time.Second, wall.dropConnections)
			}
			for _, err := range c.Watch(t.Context(), lease.WatchRequest{}) {
				require.NoError(t, err)
				if time.Since(start) > time.Second { // this is the second update
					break
				}
			}
			assert.InDelta(t, tc.want.Seconds(), time.Since(start).Seconds(), 0.5, "dropped: %t", tc.dropped)
		})
	}
}

// The check of the connections must not queue behind the hedges of all those renewals.
func TestHoldersThatShareAClientSurviveDroppedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		c := m.client(t)
		var held []context.Context
		for _, key := range "abcdef" {
			held = append(held, holdSettled(t, c, string(key), proxyTiming()))
		}
		m.dropConnections(m.nodes...)
		time.Sleep(settled)
		for _, ctx := range held {
			assert.NoError(t, context.Cause(ctx))
		}
	})
}

// For 3 s, something accepts connections and passes nothing on. Those never recover, but later ones work.
func TestHungHandshakesDoNotBlockRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		c := m.client(t)
		holdSettled(t, c, testKey, proxyTiming())
		m.freeze(m.nodes...)
		time.Sleep(3 * time.Second)
		m.change(m.nodes, func(h *host) { h.frozen = false })
		assert.Less(t, timeGet(t, c), 6*time.Second)
	})
}

// The load balancer takes a second to notice that its first node is partitioned.
func TestHolderLeavesPartitionedNodeBehindLoadBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		var target atomic.Int32
		balance := func(ctx context.Context, _ string) (net.Conn, error) { return m.dial(ctx, m.nodes[target.Load()].addr) }
		c := dialWith(t, balance, []string{"balancer"}, client.WithFixedEndpoints())
		held := holdSettled(t, c, testKey, proxyTiming())
		rejectWith(lease.ErrUnavailable, m.nodes[0])
		time.Sleep(time.Second)
		target.Store(1)
		time.Sleep(settled)
		assert.NoError(t, context.Cause(held))
	})
}

// Only the second connection leads to the partitioned node, so the renewals notice nothing.
func TestWatchesLeavePartitionedNodeBehindLoadBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		rejectWith(lease.ErrUnavailable, m.nodes[2])
		var dials atomic.Int32
		balance := func(ctx context.Context, _ string) (net.Conn, error) {
			if n := dials.Add(1); n == 2 {
				return m.dial(ctx, m.nodes[2].addr)
			}
			return m.dial(ctx, m.nodes[0].addr)
		}
		c := dialWith(t, balance, []string{"balancer"}, client.WithFixedEndpoints())
		holdSettled(t, c, testKey, proxyTiming())
		const watches = 100
		var served atomic.Int32
		ctx, all := inBackground(t)
		for range watches {
			all.Go(func() {
				count := sync.OnceFunc(func() { served.Add(1) })
				for range c.Watch(ctx, lease.WatchRequest{}) {
					count()
				}
			})
		}
		time.Sleep(2 * settled)
		assert.EqualValues(t, watches, served.Load())
	})
}
