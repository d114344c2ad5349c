package integration_test

import (
	"bytes"
	"context"
	"math"
	"net"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// An acquire may allocate at most 135 objects, in the client and all three nodes together. The test counts those of the
// whole process, so it must not be parallel. Background work and small batches can only raise the count, so the best of
// five rounds is used.
func TestAcquireAllocationsAreBounded(t *testing.T) {
	testsize.Full(t, "counts allocations, which depend on the size of batches and so on speed")
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("the race detector changes escape analysis and drops pooled objects")
	}
	const (
		limit  = 135.0
		rounds = 5
		// A round has enough calls to fill the state machine's write buffer twice.
		callers, callsEach = 512, 4
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the size of batches depends on it
	c := newRealCluster(t, 3)
	c.startAll()
	cl := c.dialOnly(c.leader())
	ctx := c.within(5 * time.Minute)
	best := math.Inf(1)
	for round := range rounds {
		var before, after runtime.MemStats
		var wg sync.WaitGroup
		runtime.ReadMemStats(&before)
		for caller := range callers {
			wg.Go(func() {
				for i := range callsEach {
					key := strconv.Itoa((round*callers+caller)*callsEach + i)
					_, err := cl.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "owner", TTL: time.Minute})
					assert.NoError(t, err)
				}
			})
		}
		wg.Wait()
		runtime.ReadMemStats(&after)
		best = min(best, float64(after.Mallocs-before.Mallocs)/(callers*callsEach))
	}
	t.Logf("%.1f allocations per acquire", best)
	require.LessOrEqual(t, best, limit, "allocations per acquire; find new ones with -memprofile and -memprofilerate 1")
}

// recordingConn records what a client receives.
type recordingConn struct {
	net.Conn
	mu       sync.Mutex
	received bytes.Buffer
}

func (c *recordingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.received.Write(b[:n])
	return n, err
}

// By default, gRPC tunes its HTTP/2 flow-control window by sending pings along with the calls. Both the client and the
// node must have that turned off. The test makes five calls, and parses the frames that the client has received. A ping
// of either side would show there, directly or as an acknowledgment. Unlike a keepalive, such a ping has a payload.
func TestCallsCauseNoWindowPings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 5
		c := startCluster(t, 1)
		raw, err := c.Network().Dial(t.Context(), c.APIs[0])
		require.NoError(t, err)
		conn := &recordingConn{Conn: raw}
		cl := c.Client(nil, client.WithFixedEndpoints(), client.WithDialer(func(context.Context, string) (net.Conn, error) { return conn, nil }))
		for range calls {
			_, err := cl.Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
			require.NoError(t, err)
		}
		conn.mu.Lock()
		defer conn.mu.Unlock()
		frames := http2.NewFramer(nil, &conn.received)
		for replies := 0; replies < calls; {
			frame, err := frames.ReadFrame()
			require.NoError(t, err)
			switch f := frame.(type) {
			case *http2.DataFrame:
				replies++
			case *http2.PingFrame:
				require.Zero(t, f.Data, "payload of %v", f)
			}
		}
	})
}
