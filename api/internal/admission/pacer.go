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
	// A yield that takes slowYield shows that the node is short of CPU. A flow with busyCalls in progress
	// then pauses for pauseFactor times as long, up to maxPause.
	slowYield, maxPause    = 5 * time.Millisecond, 100 * time.Millisecond
	busyCalls, pauseFactor = 256, 4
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

// yield lets runnable goroutines go before a connection of the flow starts more calls. gRPC starts a
// goroutine for each call that it reads, and the Go scheduler knows no flows: without this, a burst on
// many connections puts thousands of them ahead of raft and other flows. An idle node does not wait.
//
// A commit passes through many goroutines, and each waits in the run queue again, so on a saturated
// node the queue must also stay empty for a while. That delays the flow's own renewals, which are behind
// its other calls in the socket, so it pauses only while it delays those of another flow.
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
	for end := time.Now().Add(min(pauseFactor*waited, maxPause)); c.delaysOthers(name) && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}

// delaysOthers reports whether the flow is busy while another one waits for a renewal ([IsRenewal]) on
// this port. It does not see forwarded ones, but holders call the leader directly.
func (c *FlowLimiters) delaysOthers(name string) bool {
	return (c.sessions.hasOtherFlow(name) || c.renewals.hasOtherFlow(name)) &&
		c.calls.requests(name)+c.renewals.requests(name)+c.polls.requests(name) >= busyCalls
}
