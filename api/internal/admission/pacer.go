package admission

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"
)

const (
	// rejectionDelay is how long a connection is not read for each call rejected for overload, up to
	// throttledTime. The next read is limited to throttledBytes.
	rejectionDelay = 10 * time.Millisecond
	throttledBytes = 1 << 10
	// pacedBytes is how much a flow reads before it yields.
	pacedBytes = 4 << 10
)

// Pacer limits how fast a client connection is read. It is safe for concurrent use, and its zero
// value is ready to use.
type Pacer struct {
	// rejections counts the calls rejected for overload since the last read.
	rejections atomic.Int64
}

// PacedInfo is the AuthInfo of a gRPC connection that has a [Pacer].
type PacedInfo interface{ Pacer() *Pacer }

// pacerOf returns the pacer of a call's connection; nil on the peer port.
func pacerOf(ctx context.Context) *Pacer {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(PacedInfo); ok {
			return info.Pacer()
		}
	}
	return nil
}

// Conn is a client connection.
type Conn interface {
	io.Reader
	// Client returns the name of its flow.
	Client() string
}

// Read reads from conn. It slows down a client that would keep the node busy with rejecting
// calls. The other connections of its flow are unaffected.
func (p *Pacer) Read(conn Conn, limiters *FlowLimiters, b []byte) (int, error) {
	if n := p.rejections.Swap(0); n > 0 {
		time.Sleep(min(time.Duration(n)*rejectionDelay, throttledTime))
		b = b[:min(len(b), throttledBytes)]
	}
	n, err := conn.Read(b[:min(len(b), pacedBytes)])
	if n > throttledBytes {
		limiters.yield(conn.Client())
	}
	return n, err
}

// noteRejection records that a call was rejected for overload. p is nil on the peer port.
func (p *Pacer) noteRejection() {
	if p != nil {
		p.rejections.Add(1)
	}
}
