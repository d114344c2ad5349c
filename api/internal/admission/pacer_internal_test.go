package admission

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// endlessConn fills every read.
type endlessConn struct{}

func (endlessConn) Client() string             { return "client" }
func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

// gRPC starts a goroutine for each call that it reads, so a burst from one client could put thousands of goroutines
// ahead of Raft and of other clients' renewals. PacedRead prevents that by yielding the CPU after each large read. Here
// 16 connections imitate gRPC on one CPU, and the test measures how many goroutines are runnable.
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

// readScenario is the state of a node when it reads from a connection of the flow "client". A flow is all connections
// and calls of one client.
type readScenario struct {
	calls       int           // that "client" has in progress
	bytes       int           // that it reads
	yield       time.Duration // how long it takes to yield the CPU, which shows how saturated the node is
	renewer     string        // the flow that has a renewal in progress
	renewalTime time.Duration // how long that renewal takes
}

// timeRead returns how long the read takes if the renewal is that of a "session" or a "lease".
func (s readScenario) timeRead(t *testing.T, renewed string) time.Duration {
	l := NewFlowLimiters(NewThrottledCalls())
	l.gosched = func() { time.Sleep(s.yield) }
	kinds := []*limiter{l.calls, l.renewals, l.polls} // all of them make a flow busy
	for i := range s.calls {
		_, err := kinds[i%len(kinds)].acquire(t.Context(), "client", 1)
		require.NoError(t, err)
	}

	renewals := l.renewals
	if renewed == "session" {
		renewals = l.sessions
	}
	done, err := renewals.acquire(t.Context(), s.renewer, 1)
	require.NoError(t, err)
	time.AfterFunc(s.renewalTime, done)

	began := time.Now()
	_, _ = l.PacedRead(endlessConn{}, make([]byte, s.bytes))
	return time.Since(began)
}

// After a large read, a connection yields the CPU. It then also pauses if the yield was slow, its flow has many calls
// in progress, and another flow is renewing. The pause is four times as long as the yield, up to 100 ms. The first case
// pauses in full, and each of the others changes one input.
func TestPacedReadPausesBusyFlowOnSaturatedNode(t *testing.T) {
	const ms = time.Millisecond
	const yield = 10 * ms
	busy := readScenario{calls: busyCalls, bytes: pacedBytes, yield: yield, renewer: "other", renewalTime: time.Second}
	for name, c := range map[string]struct {
		change func(*readScenario)
		want   time.Duration
	}{
		"busy flow":    {change: func(*readScenario) {}, want: yield + 4*yield},
		"stalled node": {change: func(s *readScenario) { s.yield = 500 * ms }, want: 500*ms + 100*ms},
		"renewal ends": {change: func(s *readScenario) { s.renewalTime = 20*ms - 1 }, want: 20 * ms},
		"own renewal":  {change: func(s *readScenario) { s.renewer = "client" }, want: yield},
		"few calls":    {change: func(s *readScenario) { s.calls = busyCalls - 1 }, want: yield},
		"spare CPU":    {change: func(s *readScenario) { s.yield = ms }, want: ms},
		"small read":   {change: func(s *readScenario) { s.bytes = smallReadBytes }, want: 0},
	} {
		scenario := busy
		c.change(&scenario)
		for _, renewed := range []string{"session", "lease"} {
			synctest.Test(t, func(t *testing.T) {
				require.Equal(t, c.want, scenario.timeRead(t, renewed), "%s, renewing a %s", name, renewed)
			})
		}
	}
}
