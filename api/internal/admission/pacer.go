package admission

import (
	"context"
	"io"
	"runtime"
)

const (
	// pacedBytes is how much a flow reads before it yields.
	pacedBytes = 4 << 10
	// smallReadBytes is the largest read that does not yield.
	smallReadBytes = 1 << 10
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
func (c *FlowLimiters) yield(name string) {
	if done, err := c.reads.acquire(context.Background(), name, 1); err == nil {
		defer done()
	}
	runtime.Gosched()
}
