package peer

import (
	"net"
	"time"
)

const (
	// stallTimeout is how long a message between nodes may make no progress before its connection is
	// closed. raft's transport has no deadline for receiving, and hours for sending a large snapshot (RW30).
	stallTimeout = 5 * time.Second
	// sendStallTimeout is the same for the sender, which sees progress only in large steps: Linux
	// wakes a writer when a third of the send buffer, of up to 4 MiB, has drained. That takes 16 s at
	// the lowest rate that raft's deadline allows.
	sendStallTimeout = 30 * time.Second
	// progressBytes is how much must be written within sendStallTimeout.
	progressBytes = 64 << 10
)

// watchStall closes conn after timeout, unless the returned timer is stopped first. Unlike a
// deadline, it leaves those of raft's transport in place.
func watchStall(conn net.Conn, timeout time.Duration) *time.Timer {
	return time.AfterFunc(timeout, func() { _ = conn.Close() })
}

// senderConn is a connection that sends raft's requests.
type senderConn struct{ net.Conn }

func (c senderConn) Write(b []byte) (written int, err error) {
	for err == nil && written < len(b) {
		stall := watchStall(c.Conn, sendStallTimeout)
		var n int
		n, err = c.Conn.Write(b[written:min(len(b), written+progressBytes)])
		stall.Stop()
		written += n
	}
	return written, err
}

// receiverConn is a connection that receives raft's requests, one at a time. Between requests it may
// be idle indefinitely, in the sender's pool.
type receiverConn struct {
	net.Conn
	// inRequest is set from the first byte of a request until its response.
	inRequest bool
}

func (c *receiverConn) Read(b []byte) (int, error) {
	if c.inRequest {
		defer watchStall(c.Conn, stallTimeout).Stop()
	}
	c.inRequest = true
	return c.Conn.Read(b)
}

func (c *receiverConn) Write(b []byte) (int, error) {
	c.inRequest = false
	return c.Conn.Write(b)
}
