package client_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover how a client chooses a node. The nodes are the fakes of backend_test.go, and nodes[0] is
// the leader. A node's fault function intercepts each call: it gets the call's number, from 1, and serve, which
// applies the call. Each response has a "leader hint", the address of the node that its sender takes for the
// leader. acquireK is a request for the key "k".

func TestConformanceOverGRPC(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes, clock := startCluster(t, 1)
		subject := conformance.Subject{
			Store:   dial(t, nodes...),
			Retries: true,
			Advance: func(_ context.Context, d time.Duration) error { clock.Advance(d); return nil },
		}
		for _, failure := range conformance.Run(timeoutContext(t, 5*time.Minute), subject) {
			t.Errorf("%s: %v", failure.Check, failure.Err)
		}
	})
}

// Without validation, an endpoint that lacks a port would get gRPC's default port and fail only on
// first use.
func TestDialValidatesEndpoints(t *testing.T) {
	failDial := func(context.Context, string) (net.Conn, error) { return nil, errors.New("not now") }
	for name, c := range map[string]struct {
		endpoints   []string
		options     []client.Option
		wantInvalid bool
	}{
		"none":          {wantInvalid: true},
		"blank":         {endpoints: []string{""}, wantInvalid: true},
		"no port":       {endpoints: []string{"10.0.0.1:7201", "foo"}, wantInvalid: true},
		"an empty port": {endpoints: []string{"foo:"}, wantInvalid: true},
		"port 0":        {endpoints: []string{"foo:0"}, wantInvalid: true},
		"port 65536":    {endpoints: []string{"foo:65536"}, wantInvalid: true},
		"bare IPv6":     {endpoints: []string{"::1"}, wantInvalid: true},
		"a scheme":      {endpoints: []string{"dns:///foo:7201"}, wantInvalid: true},
		"a URL":         {endpoints: []string{"http://foo:7201"}},
		"two in one":    {endpoints: []string{"foo:7201, bar:7201"}},
		"a path":        {endpoints: []string{"/run/node:7201"}, wantInvalid: true},
		"a space":       {endpoints: []string{"foo bar:7201"}, wantInvalid: true},
		"a name":        {endpoints: []string{"foo:7201"}},
		"a named port":  {endpoints: []string{"foo:leasenode"}, wantInvalid: true},
		"IPv6":          {endpoints: []string{"[::1]:7201"}},
		"no host":       {endpoints: []string{":7201"}},
		"dialer with a path": {
			endpoints: []string{"/run/leasenode.sock"},
			options:   []client.Option{client.WithDialer(failDial)},
		},
		"dialer with a blank endpoint": {
			endpoints:   []string{""},
			options:     []client.Option{client.WithDialer(failDial)},
			wantInvalid: true,
		},
		"dialer without endpoints": {options: []client.Option{client.WithDialer(failDial)}, wantInvalid: true},
		"port overflow":            {endpoints: []string{"foo:99999999999999999999"}, wantInvalid: true},
	} {
		client, err := client.Dial(c.endpoints, c.options...)
		if err == nil {
			_ = client.Close()
		}
		invalid, ok := errors.AsType[*lease.InvalidError](err)
		rejected := ok && invalid.Field == "endpoints" && strings.Contains(err.Error(), "host:port")
		if (c.wantInvalid && !rejected) || (!c.wantInvalid && err != nil) {
			t.Errorf("%s: Dial = %v, want invalid endpoints: %v", name, err, c.wantInvalid)
		}
	}
}

func TestClientFollowsLeaderHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		leader, follower := nodes[0], nodes[1]
		c := dial(t, follower) // the leader is not an endpoint
		mustAcquire(t, c, acquireK)
		for range 3 {
			_, err := c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k"})
			require.NoError(t, err)
		}
		if follower.count() != 1 || leader.count() != 3 {
			t.Errorf("%d calls at the follower and %d at the leader, want 1 and 3", follower.count(), leader.count())
		}
	})
}

func TestClientFollowsLeaderHintInRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		leader, follower := nodes[0], nodes[1]
		mustAcquire(t, dial(t, leader), acquireK)
		c := dial(t, follower)
		before := leader.count()
		for range 3 {
			if _, err := c.Acquire(timeoutContext(t, long), acquireK); lease.CodeOf(err) != lease.CodeHeld {
				t.Fatal(err)
			}
		}
		if follower.count() != 1 || leader.count()-before != 2 {
			t.Errorf("%d calls at the follower and %d at the leader, want 1 and 2", follower.count(), leader.count()-before)
		}
	})
}

func TestFixedEndpointsIgnoreLeaderHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		c, err := client.Dial([]string{nodes[1].addr}, rarelyHedge(), inMemory(), client.WithFixedEndpoints())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		mustAcquire(t, c, acquireK)
		if _, err := c.Acquire(timeoutContext(t, long), acquireK); lease.CodeOf(err) != lease.CodeHeld {
			t.Fatal(err)
		}
		if nodes[0].count() != 0 {
			t.Error("the client called the leader, which is not one of its endpoints")
		}
	})
}

func TestClientFollowsLeaderHintInUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		nodes[1].set(func() {
			nodes[1].fault = func(context.Context, int, serveCall) (any, error) {
				return nil, wire.StatusOf(lease.ErrUnavailable, nodes[0].leader).Err()
			}
		})
		mustAcquire(t, dial(t, nodes[1]), acquireK)
	})
}

// Callers can distinguish a cluster without a leader from an unreachable one.
func TestIsServerError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
		node := nodes[0]
		node.fault = func(context.Context, int, serveCall) (any, error) {
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		}
		fromServer := func() bool {
			_, err := c.Get(timeoutContext(t, time.Second), lease.GetRequest{Key: "k"})
			wantCode(t, "get", err, lease.CodeUnavailable)
			return client.IsServerError(err)
		}
		if !fromServer() {
			t.Error("IsServerError = false for a node's response")
		}
		node.server.Stop()
		if fromServer() {
			t.Error("IsServerError = true for a stopped node")
		}
	})
}

func TestClientFailsOverFromDeadLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 3)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		nodes[0].server.Stop()
		for _, n := range nodes[1:] {
			n.set(func() { n.leader = nodes[2].leader })
		}
		_, err := c.Renew(timeoutContext(t, long), lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
		require.NoError(t, err)
	})
}

func TestClientFailsOverFromBlackHoleWithinDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		silent, silentAddr := listen(t)
		go func() { // accepts connections and never responds
			for conn, err := silent.Accept(); err == nil; conn, err = silent.Accept() {
				defer conn.Close()
			}
		}()
		nodes, _ := startCluster(t, 1)
		c := dialAddrs(t, silentAddr, nodes[0].addr)
		_, err := c.Acquire(timeoutContext(t, 3*time.Second), acquireK)
		require.NoError(t, err)
	})
}

// The leader hangs, so the first call moves on to the follower. Later calls must stay there, although the follower
// keeps naming the leader.
func TestClientAvoidsUnreachableLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 2, leasetest.NewMemory(lease.NewSystemClock()))
		leader := nodes[0]
		leader.set(func() {
			leader.fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
		})
		for range 5 { // every response of the follower has a leader hint
			_, err := c.Get(timeoutContext(t, 600*time.Millisecond), lease.GetRequest{Key: "k"})
			require.NoError(t, err)
		}
		if leader.count() != 1 {
			t.Errorf("%d of 5 calls went to the leader, want 1", leader.count())
		}
	})
}

// Any node can serve a stale read, so it goes to the first endpoint that works, even if the leader is known.
func TestStaleReadsUseEndpointOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 3)
		c := dial(t, nodes[2], nodes[1], nodes[0])
		if _, err := c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k"}); err != nil { // learns the leader
			t.Fatal(err)
		}
		before := nodes[2].count()
		for range 3 {
			_, err := c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k", Consistency: lease.Stale})
			require.NoError(t, err)
		}
		if got := nodes[2].count() - before; got != 3 {
			t.Errorf("%d reads went to the first endpoint, want 3", got)
		}
		nodes[2].server.Stop()
		if _, err := c.List(timeoutContext(t, long), lease.ListRequest{Consistency: lease.Stale}); err != nil {
			t.Errorf("List with the first endpoint down: %v", err)
		}
		if nodes[1].count() != 1 {
			t.Error("the read did not fail over to the second endpoint")
		}
	})
}

// The expected values are the fixed ones of [backend.Status].
func TestStatusUsesFirstReachableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		nodes[0].server.Stop()
		s, err := dial(t, nodes...).Status(timeoutContext(t, long))
		require.NoError(t, err)
		want := client.Member{ID: "b", PeerAddr: "p:1", APIAddr: nodes[1].addr, Role: "leader", Healthy: true, AppliedIndex: 9}
		require.Equal(t, "c", s.ClusterID)
		require.Equal(t, "a", s.Leader)
		require.Equal(t, uint64(3), s.Term)
		require.Equal(t, protocol.InstantFromMillis(5), s.Now)
		require.Equal(t, uint64(8), s.DigestIndex)
		require.Equal(t, "ff", s.Digests["b"])
		require.Equal(t, []client.Member{want}, s.Members)
	})
}

func TestOversizedRequestIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		release := lease.ReleaseRequest{Key: strings.Repeat("k", lease.MaxKeyBytes), Owner: "o", Epoch: 1}
		_, err := dial(t, nodes...).BatchRelease(timeoutContext(t, long), slices.Repeat([]lease.ReleaseRequest{release}, 10_000))
		if lease.CodeOf(err) != lease.CodeExhausted || nodes[0].count() != 0 {
			t.Errorf("BatchRelease = %v after %d calls, want EXHAUSTED after 0", err, nodes[0].count())
		}
	})
}

func TestClosedClientIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		require.NoError(t, errors.Join(c.Close(), c.Close()))
		if _, err := c.Acquire(timeoutContext(t, long), acquireK); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Acquire after Close = %v, want ErrUnavailable", err)
		}
		if _, err := c.Status(timeoutContext(t, long)); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Status after Close = %v, want ErrUnavailable", err)
		}
	})
}

func TestUnrecognizedStatusIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		nodes[0].fault = func(context.Context, int, serveCall) (any, error) {
			return nil, status.Error(codes.Unimplemented, "")
		}
		_, err := dial(t, nodes...).Get(timeoutContext(t, 200*time.Millisecond), lease.GetRequest{Key: "k"})
		if lease.CodeOf(err) != lease.CodeUnavailable {
			t.Errorf("Get = %v, want UNAVAILABLE", err)
		}
	})
}
