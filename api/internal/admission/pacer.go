package admission

import (
	"context"
	"io"
	"time"
)

// This file slows down the reading of client connections when the node is short of CPU. The other limits come
// too late for that, because they apply only once gRPC has started a goroutine for a call.
//
// To yield is to let the other runnable goroutines go first, with runtime.Gosched. The time that a yield takes
// also shows how long Go's run queue is.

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

	// The node is saturated, and one yield is not enough. Another client's renewal passes through many
	// goroutines, and each of them waits in the run queue again. So this flow pauses, to keep that queue short:
	// for example, for up to 40 ms after a yield of 10 ms.
	//
	// The pause also delays the flow's own renewals, which are behind its other calls in the socket. So it ends
	// as soon as no other flow waits for a renewal.
	pause := min(pauseFactor*waited, maxPause)
	end := time.Now().Add(pause)
	for c.delaysOthers(name) && time.Now().Before(end) {
		time.Sleep(time.Millisecond)
	}
}

// delaysOthers reports whether the named flow is busy while another flow has a renewal ([IsRenewal]) in
// progress. It misses the renewals that other nodes forward, which have separate limiters. Those are rare,
// because holders call the leader directly.
func (c *FlowLimiters) delaysOthers(name string) bool {
	othersRenew := c.sessions.hasOtherFlow(name) || c.renewals.hasOtherFlow(name)
	if !othersRenew {
		return false
	}
	inProgress := c.calls.requests(name) + c.renewals.requests(name) + c.polls.requests(name)
	return inProgress >= busyCalls
}
