package admission

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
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
	var runnable, ahead atomic.Int64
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
