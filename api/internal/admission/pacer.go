package admission

import (
	"context"
	"io"
	"time"
)

// This file slows down the reading of client connections when the node is short of CPU.
//
// gRPC starts a goroutine for each call that it reads, and the Go scheduler treats all goroutines alike. So a burst
// from one client could put thousands of goroutines ahead of Raft and of other clients' renewals. The package's other
// limits cannot prevent that, because they apply only inside those goroutines. There are two remedies:
//
//  1. After each large read, the connection yields: it lets the runnable goroutines go first, with runtime.Gosched.
//  2. If that yield was slow, Go's run queue is long. A busy client then also pauses while others are renewing.
//
// Many connections with a small read each have the same effect; see [rounds].
//
// A "flow" is all connections and calls of one client.

const (
	// pacedBytes is the most that a connection reads before it yields.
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

// yield lets other goroutines run before a connection of the named flow starts more calls. On an idle node, it returns
// immediately.
func (c *FlowLimiters) yield(name string) {
	// Only a few connections of a flow yield at a time, and the others queue here. So opening more connections
	// does not let a flow read faster.
	if done, err := c.reads.acquire(context.Background(), name, 1); err == nil {
		defer done()
	}
	began := time.Now()
	c.gosched()
	waited := time.Since(began)
	if waited < slowYield {
		return
	}

	// The node is saturated, and one yield is not enough: another client's renewal passes through many goroutines, and
	// waits in the run queue for each. So pause to keep that queue short, for up to 40 ms after a yield of 10 ms.
	//
	// Stop pausing as soon as no other flow is renewing, because this flow's own renewals wait in the socket meanwhile.
	pause := min(pauseFactor*waited, maxPause)
	end := time.Now().Add(pause)
	for c.delaysOthers(name) && time.Now().Before(end) {
		time.Sleep(time.Millisecond)
	}
}

// delaysOthers reports whether the named flow is busy while another flow has a renewal ([IsRenewal]) in progress. c has
// a limiter for each kind of call, and those limiters know the calls in progress.
//
// Renewals that other nodes forward have separate limiters, and do not count. They are rare, because holders call the
// leader directly.
func (c *FlowLimiters) delaysOthers(name string) bool {
	othersRenew := c.sessions.hasOtherFlow(name) || c.renewals.hasOtherFlow(name)
	if !othersRenew {
		return false
	}
	inProgress := c.calls.requests(name) + c.renewals.requests(name) + c.polls.requests(name)
	return inProgress >= busyCalls
}
