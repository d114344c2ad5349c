package integration_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cluster runs nodes in this process, with real bbolt and gRPC.
type cluster struct {
	*nodetest.Cluster
	t testing.TB
	// clock is that of the nodes. Holders need it too: their default comes from the kernel, and is always real.
	clock lease.Clock
	// options configure the clients that dial returns.
	options []client.Option
	// now is the reading of the test clock, or nil without one.
	now *lease.Instant
	// configure, if set, runs before each start of a node.
	configure func(cfg *node.Config, deps *node.Deps)
}

// newCluster returns a cluster of n nodes, n1 and so on, none of them started. It has a network of its own, in
// memory. Call it in synctest.Test.
func newCluster(t testing.TB, n int) *cluster {
	t.Helper()
	return newClusterOn(t, new(pipenet.Loopback), n)
}

// newClusterOn is newCluster on a network that it shares with other clusters or servers.
func newClusterOn(t testing.TB, network nodetest.Network, n int) *cluster {
	t.Helper()
	synctest.Wait() // panics on the real clock
	// net/http keeps a failed connection for 500 ms after its server has closed, and the bubble must outlast that.
	t.Cleanup(func() { time.Sleep(time.Second) })
	c := &cluster{t: t, clock: lease.NewSystemClock()}
	dir := memdir.New(t) // first, so that it is removed after the nodes have stopped
	c.Cluster = nodetest.NewOn(t, network, n, c.configureNode)
	c.Dir = dir
	return c
}

// newRealCluster is newCluster with real sockets and the real clock. It skips a short test.
func newRealCluster(t testing.TB, n int) *cluster {
	t.Helper()
	testsize.Full(t, "runs a cluster on the real clock")
	c := &cluster{t: t, clock: lease.NewSystemClock()}
	c.Cluster = nodetest.New(t, n, c.configureNode)
	return c
}

func (c *cluster) configureNode(_ int, cfg *node.Config, deps *node.Deps) {
	deps.Clock = c.clock
	deps.TestClock = c.now != nil
	if c.configure != nil {
		c.configure(cfg, deps)
	}
}

// startCluster returns a cluster of n running nodes with a leader.
func startCluster(t testing.TB, n int) *cluster {
	t.Helper()
	c := newCluster(t, n)
	c.startAll()
	return c
}

// startAll starts all nodes and waits until each initial member serves, because raw gRPC calls are not
// retried.
func (c *cluster) startAll() {
	c.t.Helper()
	c.StartNodes()
	c.leader()
	for i, p := range c.Peers[:c.InitialMembers] {
		client := c.Client([]int{i}, append([]client.Option{client.WithFixedEndpoints()}, c.options...)...)
		c.eventually(p.ID+" serves", func(ctx context.Context) bool {
			_, err := client.Get(ctx, lease.GetRequest{Key: "probe"})
			return err == nil
		})
	}
}

// pauseClock gives the nodes a test clock that only advance moves. Call it before they start.
func (c *cluster) pauseClock() { c.now = new(lease.Instant) }

// advance moves the cluster clock by exactly d.
func (c *cluster) advance(ctx context.Context, d time.Duration) error {
	// The first call has to ask the cluster where its clock stands.
	if *c.now == 0 {
		result, err := c.dial().Get(ctx, lease.GetRequest{Key: "clock"})
		if err != nil {
			return err
		}
		*c.now = result.Now
	}
	*c.now = c.now.Add(d)
	errs := make([]error, len(c.Peers))
	var wg sync.WaitGroup
	for i := range c.Peers {
		if n := c.Node(i); n != nil {
			wg.Go(func() { errs[i] = n.AdvanceClock(ctx, *c.now) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// dial returns a client for the given nodes, or for all if none are given.
func (c *cluster) dial(nodes ...int) *client.Client {
	c.t.Helper()
	return c.Client(nodes, c.options...)
}

// leader waits until the cluster serves requests, and returns the leader's number.
func (c *cluster) leader() int {
	c.t.Helper()
	client := c.dial()
	var leader int
	c.eventually("the leader responds", func(ctx context.Context) bool {
		if _, err := client.Get(ctx, lease.GetRequest{Key: "probe"}); err != nil {
			return false
		}
		status, err := client.Status(ctx)
		if err != nil {
			return false
		}
		for i, p := range c.Peers {
			if p.ID == status.Leader {
				leader = i
				return true
			}
		}
		return false
	})
	return leader
}

// within returns a context that ends after d, or with the test.
func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}

// eventually polls for up to a minute until holds returns true.
func (c *cluster) eventually(what string, holds func(ctx context.Context) bool) {
	c.t.Helper()
	ctx := c.within(time.Minute)
	polltest.Eventually(c.t, time.Minute, what, func() bool {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return ctx.Err() == nil && holds(attempt)
	})
}

// acquire takes key for an hour, so that it stays held for the rest of the test.
func (c *cluster) acquire(key string) {
	c.t.Helper()
	_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "owner", TTL: time.Hour})
	require.NoError(c.t, err)
}

// awaitFailure waits until node i fails, and returns the cause.
func (c *cluster) awaitFailure(i int) error {
	c.t.Helper()
	n := c.Node(i)
	select {
	case <-n.Done():
		return n.Err()
	case <-time.After(time.Minute):
		c.t.Fatalf("%s is still running", c.Peers[i].ID)
		return nil
	}
}

// dialFollower returns a client that is pinned to a follower.
func (c *cluster) dialFollower() *client.Client {
	c.t.Helper()
	return c.dialOnly((c.leader() + 1) % len(c.Peers))
}

// dialOnly returns a client that is pinned to node i and ignores leader hints.
func (c *cluster) dialOnly(i int) *client.Client {
	c.t.Helper()
	client, err := c.Dial([]string{c.APIs[i]}, client.WithFixedEndpoints())
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// transport returns an HTTP transport on the cluster's network. config may be nil.
func (c *cluster) transport(config *tls.Config) *http.Transport {
	transport := &http.Transport{
		TLSClientConfig: config,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return c.Network().Dial(ctx, addr)
		},
	}
	c.t.Cleanup(transport.CloseIdleConnections)
	return transport
}

// httpClient returns an HTTP client on the cluster's network, without TLS.
func (c *cluster) httpClient() *http.Client { return &http.Client{Transport: c.transport(nil)} }

// grpcConn returns a gRPC connection to addr on the cluster's network.
func (c *cluster) grpcConn(addr string, creds credentials.TransportCredentials, options ...grpc.DialOption) *grpc.ClientConn {
	c.t.Helper()
	options = append(options, grpc.WithTransportCredentials(creds), grpc.WithContextDialer(c.Network().Dial))
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}
