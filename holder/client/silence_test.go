package client_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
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

// An acquire is waiting when the connections are dropped. Other calls must notice within 3 s, and move the wait
// to a new connection too. If the node is only slow, the wait must not be interrupted.
func TestSilentConnectionsAreReplacedTogether(t *testing.T) {
	for name, tc := range map[string]struct {
		endpoints []string
		calls     int
		slow      time.Duration // if set, the node is slow and the connections work
	}{
		"one call":       {calls: 1, endpoints: []string{"a"}},
		"one endpoint":   {calls: 100, endpoints: []string{"a"}},
		"five endpoints": {calls: 100, endpoints: []string{"a", "b", "c", "d", "e"}},
		"slow node":      {calls: 100, endpoints: []string{"a"}, slow: 3 * time.Second},
	} {
		bubble.Test(t, func(t *testing.T) {
			l := bufconn.Listen(1 << 16)
			store := leasetest.NewMemory(lease.NewSystemClock())
			node := serveNode(t, l, &backend{store: store})
			wall := &firewall{listener: l}
			c, err := client.Dial(tc.endpoints, client.WithFixedEndpoints(), client.WithDialer(wall.dial))
			require.NoError(t, err)
			defer func() { _ = c.Close() }()
			delayResponses(time.Second, node)
			timeGet(t, c) // its hedges connect to other endpoints
			delayResponses(0, node)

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

			// Inject the fault, and make the other calls.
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

// The node sends one update immediately, and the next after 10 s. On a working connection, the watch waits for it.
// It checks the connection after 5 s of silence. If that was dropped, a new stream delivers an update at about 6 s.
func TestWatchLeavesADroppedConnectionButNotASlowNode(t *testing.T) {
	const slow = 10 * time.Second
	for _, tc := range []struct {
		dropped bool
		want    time.Duration // until the second update
	}{
		{dropped: false, want: slow},
		{dropped: true, want: 6 * time.Second},
	} {
		bubble.Test(t, func(t *testing.T) {
			l := bufconn.Listen(1 << 16)
			server := grpc.NewServer(grpc.WaitForHandlers(true))
			leasepb.RegisterLeaseServiceServer(server, &watchNode{serve: func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
				send(lease.WatchUpdate{Position: positionAt(1)})
				time.Sleep(slow)
				send(lease.WatchUpdate{Position: positionAt(2)})
				return nil
			}})
			go func() { _ = server.Serve(l) }()
			defer server.Stop()
			defer time.Sleep(slow) // Stop holds a mutex while it waits for handlers, which stops the bubble's clock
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
				if time.Since(start) > time.Second {
					break
				}
			}
			assert.InDelta(t, tc.want.Seconds(), time.Since(start).Seconds(), 0.5, "dropped: %t", tc.dropped)
		})
	}
}
