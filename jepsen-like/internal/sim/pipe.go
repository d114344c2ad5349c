package sim

import (
	"net"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// pipeBytes limits the bytes in flight before a writer blocks.
const pipeBytes = 256 << 10

// pipe is one direction of a connection: a queue of messages with arrival times. Nothing arrives
// while the route is partitioned.
//
// One end of the connection (conn.go) writes with put, and the other reads with get. Both wait on cond.
// Timers wake them when a message is due or a deadline passes, and the network does when a route's faults
// change.
type pipe struct {
	network    *network
	route      route
	routeState *routeState // the route's current faults

	mu    sync.Mutex
	cond  *sync.Cond // signals any change
	queue []pipeMessage
	bytes int // in queue
	// lastArrival is when the latest message arrives; none overtakes it.
	lastArrival time.Time
	// busyUntil is when a limited bandwidth allows the next read.
	busyUntil time.Time
	// endErr, such as io.EOF, is set when the writer has gone. The reader gets it after all queued messages,
	// and not before endArrival.
	endErr     error
	endArrival time.Time
	readErr    error // if set, reads fail immediately
	writeErr   error // if set, writes fail
	silent     bool  // writes are dropped

	readDeadline, writeDeadline deadline
	arrivalTimer                *time.Timer // for the next message to arrive
}

// pipeMessage is a message in flight.
type pipeMessage struct {
	data []byte
	at   time.Time // when it arrives
}

func newPipe(n *network, r route) *pipe {
	p := &pipe{network: n, route: r, routeState: n.routeStateLocked(r)}
	p.cond = sync.NewCond(&p.mu)
	return p
}

func (p *pipe) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cond.Broadcast()
}

// abort discards pending data, and makes reads and writes fail immediately.
func (p *pipe) abort(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.readErr == nil {
		p.readErr = err
	}
	if p.writeErr == nil {
		p.writeErr = err
	}
	p.queue = nil
	p.bytes = 0
	p.cond.Broadcast()
}

// closeRead closes the read end. Later writes succeed, but are dropped. As with TCP, the other side learns of
// the close only when it reads from the opposite pipe.
func (p *pipe) closeRead() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.readErr = net.ErrClosed
	p.silent = true
	p.queue = nil
	p.bytes = 0
	if p.arrivalTimer != nil {
		p.arrivalTimer.Stop()
	}
	p.readDeadline.clear()
	p.cond.Broadcast()
}

// endStream delivers err to the reader after all pending data.
func (p *pipe) endStream(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.endErr == nil && !p.silent {
		p.endErr = err
		p.endArrival = later(time.Now().Add(maxLatency), p.lastArrival)
	}
	p.cond.Broadcast()
}

// failWrites makes later writes fail with err.
func (p *pipe) failWrites(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.writeErr == nil {
		p.writeErr = err
	}
	p.writeDeadline.clear()
	p.cond.Broadcast()
}

// silence discards pending data and all later writes, without an error for either end.
func (p *pipe) silence() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silent = true
	p.queue = nil
	p.bytes = 0
	p.cond.Broadcast()
}

// put writes b in parts, and blocks while the pipe is full.
func (p *pipe) put(b []byte) (int, error) {
	written := 0
	for len(b) > 0 {
		part := b[:min(len(b), pipeBytes/4)]
		if err := p.putPart(part); err != nil {
			return written, err
		}
		written += len(part)
		b = b[len(part):]
	}
	return written, nil
}

// putPart waits until b fits in the pipe, and queues it as one message.
func (p *pipe) putPart(b []byte) error {
	latency := p.network.drawLatency(p.routeState)
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.writeErr == nil && !p.writeDeadline.passed() && p.bytes+len(b) > pipeBytes {
		p.cond.Wait()
	}

	switch {
	case p.writeErr != nil:
		return p.writeErr
	case p.writeDeadline.passed():
		return os.ErrDeadlineExceeded
	case p.silent:
		return nil
	}

	at := later(time.Now().Add(latency), p.lastArrival)
	p.lastArrival = at
	p.queue = append(p.queue, pipeMessage{append([]byte(nil), b...), at})
	p.bytes += len(b)
	p.cond.Broadcast()
	return nil
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// get reads what has arrived, or waits for something.
func (p *pipe) get(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		now := time.Now()
		link := p.routeState.shared.Load()
		queued := len(p.queue) > 0
		switch {
		case p.readErr != nil:
			return 0, p.readErr
		case p.readDeadline.passed():
			return 0, os.ErrDeadlineExceeded
		case link.Cut || (queued && link.Blocks(len(p.queue[0].data))):
			// The route is partitioned, or the next message exceeds its MTU. Wait until it heals.
		case queued && p.busyUntil.After(now): // the last read has used up the bandwidth
			p.wakeAfterLocked(p.busyUntil.Sub(now))
		case queued && !p.queue[0].at.After(now): // a message has arrived
			return p.drainLocked(b, now, link), nil
		case queued: // a message is on its way
			p.wakeAfterLocked(p.queue[0].at.Sub(now))
		case p.endErr != nil && !p.endArrival.After(now): // the end of the stream has arrived
			return 0, p.endErr
		case p.endErr != nil: // the end is on its way
			p.wakeAfterLocked(p.endArrival.Sub(now))
		}
		p.cond.Wait()
	}
}

// drainLocked fills b from the messages that have arrived. A limited bandwidth delivers 50 ms of data
// at a time, so that the reader sees a large message make progress.
func (p *pipe) drainLocked(b []byte, now time.Time, link *faults.LinkState) int {
	if link.BytesPerSecond > 0 {
		const readsPerSecond = 20
		bytesPerRead := max(1, link.BytesPerSecond/readsPerSecond)
		b = b[:min(len(b), bytesPerRead)]
	}
	n := 0
	for n < len(b) && len(p.queue) > 0 {
		if p.queue[0].at.After(now) || link.Blocks(len(p.queue[0].data)) {
			break
		}
		taken := copy(b[n:], p.queue[0].data)
		n += taken
		p.queue[0].data = p.queue[0].data[taken:]
		if len(p.queue[0].data) == 0 {
			p.queue = p.queue[1:]
		}
	}

	if link.BytesPerSecond > 0 {
		p.busyUntil = now.Add(time.Duration(n) * time.Second / time.Duration(link.BytesPerSecond))
	}
	p.bytes -= n
	p.cond.Broadcast() // wake blocked writers
	return n
}

// wakeAfterLocked wakes the reader up after d.
func (p *pipe) wakeAfterLocked(d time.Duration) {
	if p.arrivalTimer == nil {
		p.arrivalTimer = time.AfterFunc(d, p.wake)
	} else {
		p.arrivalTimer.Reset(d)
	}
}

// deadline is when reads or writes fail. It is guarded by its pipe's mutex.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

// set replaces the deadline, and arranges a call of wake when it passes. The zero time means no deadline.
func (d *deadline) set(at time.Time, wake func()) {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
	d.at = at
	if !at.IsZero() {
		d.timer = time.AfterFunc(time.Until(at), wake)
	}
}

// clear removes the deadline, and stops its timer.
func (d *deadline) clear() { d.set(time.Time{}, nil) }

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }
