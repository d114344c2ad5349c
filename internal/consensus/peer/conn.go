package peer

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"sync/atomic"
	"time"
)

// This file adds acknowledgments to peer connections, so that the dialing side can tell a slow peer from a connection
// that the network has dropped. After the handshake, the two directions differ:
//
//	dialedConn -> acceptedConn   plain bytes
//	dialedConn <- acceptedConn   frames: the length of the payload in 4 bytes, and the payload
//
// If the accepting side has read something, and writes nothing within ackDelay, it sends an empty frame. So the dialing
// side can expect a frame after every write, whatever protocol the connection carries. If none comes, the connection is
// "silent". The [Port] then checks whether the peer responds on a new connection, and if so, aborts the silent one; see
// silence.go.

const (
	ackDelay         = 100 * time.Millisecond
	frameHeaderBytes = 4
)

// dialedConn is the dialing side of a connection. Its user must read whenever it has written, because only Read notices
// the acknowledgments.
type dialedConn struct {
	net.Conn
	activity  *activity // times the silence
	port      *Port
	purpose   Purpose
	aborted   atomic.Bool
	reader    *bufio.Reader
	frameLeft uint32 // the unread bytes of the current frame's payload
}

// dialWatched dials node id, and has the port watch the connection for silence.
//
// The network can drop a dial too. So the port also aborts a dial that hangs although the peer responds on a newer
// connection, and dialWatched then dials again.
func (p *Port) dialWatched(ctx context.Context, id string, purpose Purpose) (*dialedConn, error) {
	for {
		conn, aborted, err := p.dialOnce(ctx, id, purpose)
		if err == nil {
			c := &dialedConn{Conn: conn, port: p, purpose: purpose, reader: bufio.NewReader(conn)}
			c.activity = p.watch(id, c.abort)
			return c, nil
		}
		if !aborted {
			return nil, err
		}
	}
}

// dialOnce dials node id. aborted reports whether the port has canceled the dial because it was silent.
func (p *Port) dialOnce(ctx context.Context, id string, purpose Purpose) (conn net.Conn, aborted bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	dialing := p.watch(id, func() { cancel(errReplaced) })
	dialing.expectResponse()
	conn, _, err = p.dial(ctx, id, purpose)
	p.unwatch(dialing)
	cancel(nil)
	return conn, errors.Is(context.Cause(ctx), errReplaced), err
}

// Read returns the payload of the frames. Empty frames only show that the peer is alive.
func (c *dialedConn) Read(b []byte) (int, error) {
	for c.frameLeft == 0 {
		if err := c.beginFrame(); err != nil {
			return 0, c.explain(err)
		}
	}

	c.activity.expectResponse() // the peer owes the rest of the frame
	n, err := c.reader.Read(b[:min(uint32(len(b)), c.frameLeft)])
	c.activity.noteResponse()
	c.frameLeft -= uint32(n)
	return n, c.explain(err)
}

// beginFrame reads the header of the next frame.
func (c *dialedConn) beginFrame() error {
	// raft reads only while it awaits a response, and the peer sends keepalives meanwhile (see stall.go), so this wait
	// counts as silence. Other protocols also read while the connection is idle, when the peer owes nothing.
	if c.purpose == PurposeRaft {
		c.activity.expectResponse()
	}
	header, err := c.reader.Peek(frameHeaderBytes)
	if err != nil {
		return err
	}
	c.activity.noteResponse()
	c.frameLeft = binary.BigEndian.Uint32(header)
	_, _ = c.reader.Discard(frameHeaderBytes)
	return nil
}

// Write sends b without a frame.
//
// TLS passes data to the peer's reader only when a whole TLS record has arrived. On a slow link, a full record takes so
// long that the acknowledgment would be overdue. So with TLS, a large write is split into small pieces.
func (c *dialedConn) Write(b []byte) (written int, err error) {
	const fullRecordBytes, smallRecordBytes = 16 << 10, 2 << 10
	pieceBytes := len(b)
	if _, secured := c.Conn.(*tls.Conn); secured && len(b) >= fullRecordBytes {
		pieceBytes = smallRecordBytes
	}
	for written < len(b) && err == nil {
		end := min(written+pieceBytes, len(b))
		c.activity.expectResponse()
		var n int
		n, err = c.Conn.Write(b[written:end])
		written += n
	}
	return written, c.explain(err)
}

func (c *dialedConn) Close() error {
	c.port.unwatch(c.activity)
	return c.Conn.Close()
}

// abort closes a connection that the network has dropped, so that its user dials again.
func (c *dialedConn) abort() {
	c.aborted.Store(true)
	c.interrupt()
}

// interrupt makes all reads and writes fail. It does not block.
func (c *dialedConn) interrupt() {
	conn := c.Conn
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn() // sending the closing alert could block
	}
	_ = conn.Close()
}

// explain returns errReplaced instead of err if the port has aborted the connection for its silence.
func (c *dialedConn) explain(err error) error {
	if err != nil && c.aborted.Load() {
		return errReplaced
	}
	return err
}

// acceptedConn is the accepting side of a connection.
type acceptedConn struct {
	net.Conn
	ackDue  atomic.Bool   // something was read since the last write
	ack     *time.Timer   // sends the acknowledgment
	writing chan struct{} // a semaphore that guards frame
	frame   []byte
}

func newAcceptedConn(conn net.Conn) *acceptedConn {
	c := &acceptedConn{Conn: conn, writing: make(chan struct{}, 1)}
	// The timer starts out stopped. Read sets it.
	c.ack = time.AfterFunc(time.Hour, c.sendAck)
	c.ack.Stop()
	return c
}

func (c *acceptedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if alreadyDue := c.ackDue.Swap(true); !alreadyDue {
			c.ack.Reset(ackDelay)
		}
	}
	return n, err
}

// sendAck sends an empty frame.
func (c *acceptedConn) sendAck() { _, _ = c.Write(nil) }

// Write sends b as one frame, which also acknowledges all that was read so far.
func (c *acceptedConn) Write(b []byte) (int, error) {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	c.ack.Stop()
	c.ackDue.Store(false)
	c.frame = binary.BigEndian.AppendUint32(c.frame[:0], uint32(len(b)))
	c.frame = append(c.frame, b...)
	n, err := c.Conn.Write(c.frame)
	return max(0, n-frameHeaderBytes), err
}

// Close closes the connection, which makes a write in progress fail, and waits for that write to return.
func (c *acceptedConn) Close() error {
	err := c.Conn.Close()
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	c.ack.Stop()
	return err
}
