// Package logqueue decouples log calls from their destination, which may block indefinitely, for
// example on a full pipe. Fencing, renewals and consensus must never wait for it.
//
// Records are delivered in order, with the time and source of the original call. Delivery is not
// guaranteed: when the queue is full, records are dropped and a warning reports how many.
//
// [Logger] wraps an application's slog handler, and [Writer] the output of this program.
package logqueue

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"time"
)

const (
	// maxLevelBytes limits the queued records of one level. Each level has its own limit, so that a
	// debug record for each of many leases cannot displace a warning.
	maxLevelBytes = 4 << 20
	// recordBytes approximates the size of a queued record, excluding its text. It also limits the
	// number of records, to about 10,000.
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

// New returns a logger that queues records for target. If target already has a queue, the two share
// it. If target is nil, warnings and errors go to the current [slog.Default].
func New(target *slog.Logger) Logger {
	q := newQueue()
	level := slog.Level(math.MinInt) // queue all levels; the target filters them on delivery
	if target == nil {
		target = slog.Default().With("library", "leasenode")
		level = slog.LevelWarn
	}
	if target.Handler() == slog.DiscardHandler {
		return Logger{slog.New(slog.DiscardHandler), q}
	}
	if h, ok := target.Handler().(handler); ok {
		return Logger{target, h.queue}
	}
	return Logger{slog.New(handler{target.Handler(), q, level}), q}
}

// Flush waits until the queue is empty, for at most a second. A blocked handler cannot be
// interrupted: after a timeout, delivery continues in the background, and further calls return
// immediately until it has caught up. The logger remains usable.
func (l Logger) Flush() { l.queue.flush() }

// flush implements [Logger.Flush]. All calls during one delivery share a deadline, so a blocked destination
// costs one second in total, instead of one for each call.
func (q *queue) flush() {
	q.mu.Lock()
	d := q.delivery
	q.mu.Unlock()
	if d == nil {
		return
	}
	d.flush.Do(func() { d.deadline = time.Now().Add(flushTimeout) })
	select {
	case <-d.done:
	case <-time.After(time.Until(d.deadline)):
	}
}

// handler is a [slog.Handler] that queues records for target.
type handler struct {
	target slog.Handler
	queue  *queue
	level  slog.Level // the lowest that is queued
}

// Enabled does not call the target's Enabled, which may block too.
func (h handler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	size := recordBytes + len(r.Message)
	for a := range r.Attrs {
		size += len(a.Key) + len(a.Value.String())
	}
	// The record is delivered after this call has returned.
	ctx = context.WithoutCancel(ctx)
	r = r.Clone()
	h.queue.push(&entry{level: r.Level, size: size, records: 1, deliver: func(dropped int) { h.deliver(ctx, r, dropped) }})
	return nil
}

// deliver passes r to the target, followed by a warning if records were dropped after r.
func (h handler) deliver(ctx context.Context, r slog.Record, dropped int) {
	if !h.target.Enabled(ctx, r.Level) {
		return
	}
	_ = h.target.Handle(ctx, r) // slog.Logger ignores the error too
	if dropped > 0 {
		slog.New(h.target).Log(ctx, max(slog.LevelWarn, r.Level), "dropped log records because the logger is too slow",
			"dropped", dropped, "dropped_level", r.Level)
	}
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.target.WithAttrs(attrs), h.queue, h.level}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.target.WithGroup(name), h.queue, h.level}
}

// entry is a queued record.
type entry struct {
	level   slog.Level
	size    int
	records int // more than 1 only from a [Batch]
	dropped int // records of the same level that were dropped after this one
	deliver func(dropped int)
}

// queue holds the entries that await delivery, oldest first. When it drops a record, it counts that in the
// newest queued entry of the same level. The warning then appears in the log where the records are missing.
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

func newQueue() *queue {
	return &queue{bytes: map[slog.Level]int{}, newest: map[slog.Level]*entry{}}
}

// push queues e, or drops it if its level is at the limit. It starts deliverLoop if that is not
// running.
func (q *queue) push(e *entry) (queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	level := e.level
	if q.bytes[level] >= maxLevelBytes {
		q.newest[level].dropped += e.records
		return false
	}

	q.entries = append(q.entries, e)
	q.bytes[level] += e.size
	q.newest[level] = e
	if q.delivery == nil {
		q.delivery = &delivery{done: make(chan struct{})}
		go q.deliverLoop()
	}
	return true
}

func (q *queue) deliverLoop() {
	for e := q.pop(); e != nil; e = q.pop() {
		e.deliver(e.dropped)
	}
}

// pop removes the oldest entry. If there is none, it ends the delivery and returns nil.
func (q *queue) pop() *entry {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.entries) == 0 {
		close(q.delivery.done)
		q.entries = nil
		q.delivery = nil
		clear(q.newest)
		return nil
	}

	e := q.entries[0]
	q.entries[0] = nil // so that the entry can be freed
	q.entries = q.entries[1:]
	q.bytes[e.level] -= e.size
	return e
}
