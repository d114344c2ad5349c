package admission

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{}

func (endlessConn) Client() string             { return "client" }
func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

// Like gRPC, each connection starts a goroutine for each call that it reads. raft and the renewals of
// other flows would wait behind those that are runnable.
func TestPacedReadKeepsRunQueueShort(t *testing.T) {
	const conns, connBytes, callBytes = 16, 64 << 10, 64
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	limiters := NewFlowLimiters(NewThrottledCalls())
	var runnable, ahead atomic.Int64 // ahead adds up the queue length that each call has found
	var all sync.WaitGroup
	for range conns {
		all.Go(func() {
			for unread := make([]byte, connBytes); len(unread) > 0; {
				n, _ := limiters.PacedRead(endlessConn{}, unread)
				unread = unread[n:]
				for range n / callBytes {
					ahead.Add(runnable.Add(1))
					all.Go(func() { runnable.Add(-1) })
				}
			}
		})
	}
	all.Wait()
	mean := ahead.Load() / (conns * connBytes / callBytes)
	require.Less(t, int(mean), 4*pacedBytes/callBytes, "mean length of the run queue")
}

// The flow "client" has calls in progress, and reads that many bytes. The flow renewer has a renewal in
// progress for renewalTime. total is how long the read must take: the yield, plus a pause of four times the
// yield, up to 100 ms. The first case pauses in full, and each of the others changes one input.
func TestPacedReadPausesBusyFlowOnSaturatedNode(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		calls, bytes              int
		renewer                   string
		yield, renewalTime, total time.Duration
	}{
		"busy flow":    {busyCalls, pacedBytes, "other", 10 * ms, time.Second, 50 * ms},
		"stalled node": {busyCalls, pacedBytes, "other", 500 * ms, time.Second, 600 * ms},
		"renewal ends": {busyCalls, pacedBytes, "other", 10 * ms, 20*ms - 1, 20 * ms},
		"own renewal":  {busyCalls, pacedBytes, "client", 10 * ms, time.Second, 10 * ms},
		"few calls":    {busyCalls - 1, pacedBytes, "other", 10 * ms, time.Second, 10 * ms},
		"spare CPU":    {busyCalls, pacedBytes, "other", ms, time.Second, ms},
		"small read":   {busyCalls, smallReadBytes, "other", 10 * ms, time.Second, 0},
	} {
		for kind := range 2 { // the renewal of a session, and that of a lease
			bubble.Test(t, func(t *testing.T) {
				l := NewFlowLimiters(NewThrottledCalls())
				l.gosched = func() { time.Sleep(c.yield) }
				for i := range c.calls {
					_, err := []*limiter{l.calls, l.renewals, l.polls}[i%3].acquire(t.Context(), "client", 1)
					require.NoError(t, err)
				}
				done, err := []*limiter{l.sessions, l.renewals}[kind].acquire(t.Context(), c.renewer, 1)
				require.NoError(t, err)
				time.AfterFunc(c.renewalTime, done)
				began := time.Now()
				_, _ = l.PacedRead(endlessConn{}, make([]byte, c.bytes))
				require.Equal(t, c.total, time.Since(began), name)
			})
		}
	}
}
