package faultynet

import (
	"io"
	"net"
	"slices"
	"time"
)

const (
	// Each direction of a connection buffers up to chunksHeld reads of chunkBytes. Beyond that, TCP
	// applies backpressure.
	chunkBytes = 16 << 10
	chunksHeld = 32

	// With a limited bandwidth, data is written in piecesPerSecond pieces of at least minPieceBytes.
	piecesPerSecond = 20
	minPieceBytes   = 64
)

// direction carries the data of a connection one way, as the faults of its link allow:
//
//	sender --> readLoop --> queue --> writeLoop --> receiver
type direction struct {
	conn    *connection
	link    *Link // from the sender to the receiver
	reverse *Link
	queue   chan chunk
}

// chunk is the result of one read: either bytes or EOF.
type chunk struct {
	bytes []byte
	eof   bool
	due   time.Time // when the link's delay has passed
}

// readLoop queues the data from sender, each chunk with the time at which it is due. A chunk with a shorter
// random delay than its predecessor waits behind it in the queue, so data is never reordered.
func (d *direction) readLoop(sender *net.TCPConn) {
	buffer := make([]byte, chunkBytes)
	for {
		n, err := sender.Read(buffer)
		state, _ := d.link.current()
		due := time.Now().Add(delay(state))
		if n > 0 {
			queued := d.put(chunk{bytes: slices.Clone(buffer[:n]), due: due})
			if !queued {
				return
			}
		}
		switch {
		case err == nil:
			continue
		case err == io.EOF:
			d.put(chunk{eof: true, due: due})
		default:
			d.conn.resetWhenReachable(d.link)
		}
		return
	}
}

// put queues c. It returns false if the connection ends first.
func (d *direction) put(c chunk) bool {
	select {
	case d.queue <- c:
		return true
	case <-d.conn.done:
		return false
	}
}

// writeLoop delivers queued chunks to receiver as the link allows.
func (d *direction) writeLoop(receiver *net.TCPConn) {
	for {
		var c chunk
		select {
		case c = <-d.queue:
		case <-d.conn.done:
			return
		}
		if !d.await(c.due, len(c.bytes)) {
			return
		}
		// A "silent" connection is half-open: it looks intact to both ends, but discards all data.
		if d.conn.silent.Load() {
			continue
		}
		if c.eof {
			_ = receiver.CloseWrite()
			return
		}
		written := d.write(c.bytes, receiver)
		if !written {
			// The receiver has failed. The sender learns of that over the link in the other direction.
			d.conn.resetWhenReachable(d.reverse)
			return
		}
	}
}

// write sends bytes to receiver. With a limited bandwidth, it sends small pieces, and waits before each until the
// link has had time to carry it. It returns false if a write fails or the connection ends.
func (d *direction) write(bytes []byte, receiver *net.TCPConn) bool {
	for len(bytes) > 0 {
		state, _ := d.link.current()
		n := len(bytes)
		if state.BytesPerSecond > 0 {
			n = min(n, max(minPieceBytes, state.BytesPerSecond/piecesPerSecond))
		}
		due := d.link.reserve(n) // zero if the bandwidth is unlimited
		const ignoreMTU = 0      // writeLoop has already checked the size of the whole chunk
		if !due.IsZero() && !d.await(due, ignoreMTU) {
			return false
		}
		if d.conn.silent.Load() { // it has become half-open, so discard the rest
			return true
		}
		if _, err := receiver.Write(bytes[:n]); err != nil {
			return false
		}
		bytes = bytes[n:]
	}
	return true
}

// await waits until the link can deliver a chunk of size bytes. It returns false if the connection ends first.
//
// It waits for as long as the link is cut, or its MTU is below size. It also waits until due, but only while the link
// still has a delay or a limited bandwidth, so that healing the link takes effect at once.
func (d *direction) await(due time.Time, size int) bool {
	for open := true; open; {
		state, changed := d.link.current()
		wait := time.Until(due)
		switch {
		case state.Blocks(size):
			open = d.conn.awaitChange(changed)
		case state.Slow() && wait > 0:
			open = d.sleep(wait, changed)
		default:
			return true
		}
	}
	return false
}

// sleep may return early if the link changes. It returns false if it finds that the connection has ended.
func (d *direction) sleep(wait time.Duration, changed <-chan struct{}) bool {
	// Prefer the configured Sleep, which is more precise than a timer.
	if p := d.conn.proxy; p.cfg.Sleep != nil && p.ctx.Err() == nil {
		p.cfg.Sleep(p.ctx, wait)
		return true
	}
	select {
	case <-d.conn.done:
		return false
	case <-changed:
	case <-time.After(wait):
	}
	return true
}
