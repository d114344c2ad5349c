package admission

import (
	"context"
	"io"
	"time"
)

const (
	// pacedBytes is how much a flow reads before it yields.
	pacedBytes = 4 << 10
	// smallReadBytes is the largest read that does not yield.
	smallReadBytes = 1 << 10
	// slowYield is the duration of a yield that shows that the node is short of CPU.
	slowYield = 5 * time.Millisecond
	// busyCalls is the number of calls in progress from which a flow counts as busy.
	busyCalls = 256
	// After a slow yield, a busy flow pauses pauseFactor times as long as the yield took, up to maxPause.
	pauseFactor = 4
	maxPause    = 100 * time.Millisecond
)

// Conn is a client connection.
type Conn interface {
	io.Reader
	// Client returns the name of its flow.
	Client() string
}

// PacedRead reads from conn, and yields after a large read.
func (c *FlowLimiters) PacedRead(conn Conn, b []byte) (int, error) {
	n, err := conn.Read(b[:min(len(b), pacedBytes)])
	if n > smallReadBytes {
		c.yield(conn.Client())
	}
	return n, err
}

// yield lets other goroutines run before a connection of the named flow (one client) starts more
// calls. On an idle node, it returns immediately.
//
// gRPC starts a goroutine for each call that it reads, and the Go scheduler treats all goroutines
// alike. Without a yield, one client's burst on many connections would put thousands of them ahead
// of Raft and of other clients.
func (c *FlowLimiters) yield(name string) {
	if done, err := c.reads.acquire(context.Background(), name, 1); err == nil {
		defer done()
	}
	began := time.Now()
	c.gosched()
	waited := time.Since(began)
	if waited < slowYield {
		return
	}

	// The node is saturated, and one yield is not enough. A commit passes through many goroutines, and
	// each waits in the run queue again, so that queue must stay empty for a while. A pause also delays
	// the flow's own renewals, which are behind its other calls in the socket. So it lasts only while
	// another flow waits for a renewal.
	pause := min(pauseFactor*waited, maxPause)
	end := time.Now().Add(pause)
	for c.delaysOthers(name) && time.Now().Before(end) {
		time.Sleep(time.Millisecond)
	}
}

// delaysOthers reports whether the flow is busy while another one waits for a renewal ([IsRenewal]) on
// this port. It does not see forwarded ones, but holders call the leader directly.
func (c *FlowLimiters) delaysOthers(name string) bool {
	othersRenew := c.sessions.hasOtherFlow(name) || c.renewals.hasOtherFlow(name)
	if !othersRenew {
		return false
	}
	inProgress := c.calls.requests(name) + c.renewals.requests(name) + c.polls.requests(name)
	return inProgress >= busyCalls
}
