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
type pipe struct {
	network *network
	route   route
	way     *routeState

	mu    sync.Mutex
	cond  *sync.Cond // signals any change
	queue []packet
	bytes int
	// last is when the latest message arrives; none overtakes it.
	last time.Time
	// busyUntil is when a limited bandwidth allows the next read.
	busyUntil time.Time
	// ended is the read error after the queue has drained, from endedAt on.
	ended    error
	endedAt  time.Time
	broken   error // immediate read error
	rejected error // write error
	silent   bool  // writes are dropped

	read, write deadline
	alarm       *time.Timer // for the next message to arrive
}

type packet struct {
	data []byte
	at   time.Time
}

func newPipe(n *network, r route) *pipe {
	p := &pipe{network: n, route: r, way: n.routeStateLocked(r)}
	p.cond = sync.NewCond(&p.mu)
	return p
}

func (p *pipe) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cond.Broadcast()
}

// breakOff discards pending data, and makes reads and writes fail immediately.
func (p *pipe) breakOff(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.broken == nil {
		p.broken = err
	}
	if p.rejected == nil {
		p.rejected = err
	}
	p.queue = nil
	p.bytes = 0
	p.cond.Broadcast()
}

// abandon closes the read end and drops later writes. As with TCP, the writer finds out only
// through the opposite pipe.
func (p *pipe) abandon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.broken = net.ErrClosed
	p.silent = true
	p.queue = nil
	p.bytes = 0
	if p.alarm != nil {
		p.alarm.Stop()
	}
	p.read.set(time.Time{}, nil)
	p.cond.Broadcast()
}

// finish delivers err to the reader after all pending data.
func (p *pipe) finish(err error) {
	trip := maxLatency
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended == nil && !p.silent {
		p.ended = err
		p.endedAt = later(time.Now().Add(trip), p.last)
	}
	p.cond.Broadcast()
}

// forbid makes later writes fail with err.
func (p *pipe) forbid(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rejected == nil {
		p.rejected = err
	}
	p.write.set(time.Time{}, nil)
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

func (p *pipe) putPart(b []byte) error {
	trip := p.network.trip(p.way)
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.rejected == nil && !p.write.passed() && p.bytes+len(b) > pipeBytes {
		p.cond.Wait()
	}

	switch {
	case p.rejected != nil:
		return p.rejected
	case p.write.passed():
		return os.ErrDeadlineExceeded
	case p.silent:
		return nil
	}

	at := later(time.Now().Add(trip), p.last)
	p.last = at
	p.queue = append(p.queue, packet{append([]byte(nil), b...), at})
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
		link := p.way.shared.Load()
		switch {
		case p.broken != nil:
			return 0, p.broken
		case p.read.passed():
			return 0, os.ErrDeadlineExceeded
		case link.Cut || len(p.queue) > 0 && link.Blocks(len(p.queue[0].data)): // woken when the route heals
		case len(p.queue) > 0 && p.busyUntil.After(now):
			p.alarmLocked(p.busyUntil.Sub(now))
		case len(p.queue) > 0 && !p.queue[0].at.After(now):
			return p.drainLocked(b, now, link), nil
		case len(p.queue) > 0:
			p.alarmLocked(p.queue[0].at.Sub(now))
		case p.ended != nil && !p.endedAt.After(now):
			return 0, p.ended
		case p.ended != nil:
			p.alarmLocked(p.endedAt.Sub(now))
		}
		p.cond.Wait()
	}
}

// drainLocked fills b from the messages that have arrived. A limited bandwidth delivers 50 ms of data
// at a time, so that the reader sees a large message make progress.
func (p *pipe) drainLocked(b []byte, now time.Time, link *faults.LinkState) int {
	if link.BytesPerSecond > 0 {
		b = b[:min(len(b), max(1, link.BytesPerSecond/20))]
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

// alarmLocked wakes the reader up after d.
func (p *pipe) alarmLocked(d time.Duration) {
	if p.alarm == nil {
		p.alarm = time.AfterFunc(d, p.wake)
	} else {
		p.alarm.Reset(d)
	}
}

// deadline is when reads or writes fail. It is guarded by its pipe's mutex.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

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

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }
