// Package logqueue decouples log calls from the application's handler, which may block
// indefinitely, for example on a full pipe. Fencing and renewals must never wait for it.
//
// Records are delivered in order, with the time and source of the original call. Delivery is not
// guaranteed: when the queue is full, records are dropped and a warning reports how many.
//
// Only holder and its subpackages may import it.
package logqueue

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// maxLevelBytes limits the queued records of one level. Each level has its own limit, so that a
	// debug record for each of many leases cannot displace a warning.
	maxLevelBytes = 4 << 20
	// recordBytes approximates the size of a queued record, excluding its text.
	recordBytes = 400
	// flushTimeout is how long Flush waits for the handler.
	flushTimeout = time.Second
)

// Logger is a logger whose log calls never block. It is safe for concurrent use. It runs one
// goroutine while records are queued; its owner joins that with [Logger.Flush].
type Logger struct {
	*slog.Logger
	queue *queue
}

// New returns a logger that queues records for target, or discards them if target is nil. If target
// already has a queue, the two share it.
func New(target *slog.Logger) Logger {
	q := &queue{bytes: map[slog.Level]int{}, newest: map[slog.Level]*entry{}}
	if target == nil || target.Handler() == slog.DiscardHandler {
		return Logger{slog.New(slog.DiscardHandler), q}
	}
	if h, ok := target.Handler().(handler); ok {
		return Logger{target, h.queue}
	}
	return Logger{slog.New(handler{target.Handler(), q}), q}
}

// Flush waits until the queue is empty, for at most a second. A blocked handler cannot be
// interrupted: after a timeout, delivery continues in the background, and further calls return
// immediately until it has caught up. The logger remains usable.
func (l Logger) Flush() {
	l.queue.mu.Lock()
	d := l.queue.delivery
	l.queue.mu.Unlock()
	if d == nil {
		return
	}
	d.flush.Do(func() { d.deadline = time.Now().Add(flushTimeout) })
	select {
	case <-d.done:
	case <-time.After(time.Until(d.deadline)):
	}
}

type handler struct {
	target slog.Handler
	queue  *queue
}

// Enabled defers the decision until delivery, because the target's Enabled may block too.
func (handler) Enabled(context.Context, slog.Level) bool { return true }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	size := recordBytes + len(r.Message)
	for a := range r.Attrs {
		size += len(a.Key) + len(a.Value.String())
	}
	h.queue.push(&entry{ctx: context.WithoutCancel(ctx), target: h.target, record: r.Clone(), size: size})
	return nil
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.target.WithAttrs(attrs), h.queue}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.target.WithGroup(name), h.queue}
}

// entry is a queued call of a handler.
type entry struct {
	ctx     context.Context
	target  slog.Handler
	record  slog.Record
	size    int
	dropped int // records of the same level that were dropped after this one
}

func (e *entry) deliver() {
	if !e.target.Enabled(e.ctx, e.record.Level) {
		return
	}
	_ = e.target.Handle(e.ctx, e.record) // slog.Logger ignores the error too
	if e.dropped > 0 {
		slog.New(e.target).Log(e.ctx, max(slog.LevelWarn, e.record.Level), "dropped log records because the logger is too slow",
			"dropped", e.dropped, "dropped_level", e.record.Level)
	}
}

type queue struct {
	mu      sync.Mutex
	entries []*entry
	// bytes is the size of the entries of each level. Invariant: it exceeds maxLevelBytes by less
	// than one entry, and while it is positive, newest has the last queued entry of that level.
	bytes    map[slog.Level]int
	newest   map[slog.Level]*entry
	delivery *delivery // nil unless deliverLoop is running
}

// delivery is one run of deliverLoop.
type delivery struct {
	done     chan struct{}
	flush    sync.Once
	deadline time.Time // set by the first Flush
}

func (q *queue) push(e *entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	level := e.record.Level
	if q.bytes[level] >= maxLevelBytes {
		q.newest[level].dropped++
		return
	}
	q.entries = append(q.entries, e)
	q.bytes[level] += e.size
	q.newest[level] = e
	if q.delivery == nil {
		q.delivery = &delivery{done: make(chan struct{})}
		go q.deliverLoop()
	}
}

func (q *queue) deliverLoop() {
	for e := q.pop(); e != nil; e = q.pop() {
		e.deliver()
	}
}

// pop removes the oldest entry. If there is none, it ends the delivery and returns nil.
func (q *queue) pop() *entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		close(q.delivery.done)
		q.entries, q.delivery = nil, nil
		clear(q.newest)
		return nil
	}
	e := q.entries[0]
	q.entries[0], q.entries = nil, q.entries[1:]
	q.bytes[e.record.Level] -= e.size
	return e
}
